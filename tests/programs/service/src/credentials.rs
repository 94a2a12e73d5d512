//! Secrets and the superuser, read from the files that environment variables name.
//!
//! | variable | contents of the file |
//! |---|---|
//! | `SECRET_FILE` | the secret of the members |
//! | `ACCEPT_SECRET_FILE` | a second secret of the members, during a rotation |
//! | `CLIENT_SECRET_FILE` | the secret of remote clients, such as the command line |
//! | `ADMIN_PASSWORD_FILE` | the password of the superuser `admin`, for `quorate backup` |

use std::{env, error::Error, fs};

use quorate::{
    member::Builder,
    tcp::ClusterSecret,
    tree::{DigestId, Identity},
};

/// Adds the credentials that the environment names to `builder`.
pub(crate) fn configure(mut builder: Builder) -> Result<Builder, Box<dyn Error>> {
    if let Some(file) = env::var_os("SECRET_FILE") {
        builder = builder.secret(ClusterSecret::from_file(file)?);
    }
    if let Some(file) = env::var_os("ACCEPT_SECRET_FILE") {
        builder = builder.accept_secret(ClusterSecret::from_file(file)?);
    }
    if let Some(file) = env::var_os("CLIENT_SECRET_FILE") {
        builder = builder.client_secret(ClusterSecret::from_file(file)?);
    }
    if let Some(file) = env::var_os("ADMIN_PASSWORD_FILE") {
        let invalid = |why: &str| format!("ADMIN_PASSWORD_FILE {file:?}: {why}");
        let text = fs::read_to_string(&file).map_err(|error| invalid(&error.to_string()))?;
        let password = text.trim_end_matches(['\r', '\n']);
        if password.is_empty() {
            return Err(invalid("the password must not be empty").into());
        }
        builder = builder.superuser(Identity::Digest(DigestId::of_password("admin", password)?));
    }
    Ok(builder)
}
