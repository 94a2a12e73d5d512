//! The secrets of a member, from the files that the environment names.

use std::path::Path;

use quorate::{
    member::Builder,
    tcp::{ClusterSecret, read_password},
    tree::{DigestId, Identity},
};

use super::{
    environment::{Environment, OFF},
    error::SetupError,
};
use crate::report::with_causes;

/// Gives `builder` the secrets in the files that environment variables name.
///
/// `SECRET_FILE` is required, and sets [`Builder::secret`]. These are optional:
///
/// - `ACCEPT_SECRET_FILE` sets [`Builder::accept_secret`], during a rotation.
/// - `CLIENT_SECRET_FILE` sets [`Builder::client_secret`].
/// - `ADMIN_PASSWORD_FILE` has the password of the [superuser](Builder::superuser) `admin`.
///
/// With `SECRET_FILE=off`, the members have no secret, and start only if you set certificates.
/// `pod_builder` already calls this function.
///
/// ```no_run
/// let builder = quorate::Member::builder("orders").data("/var/lib/orders").listen("0.0.0.0:7001");
/// let builder = quorate_anchors::secrets_from_env(builder)?;
/// # Ok::<(), quorate_anchors::SetupError>(())
/// ```
///
/// # Errors
///
/// Fails if `SECRET_FILE` is not set, a file cannot be read, a secret is too short, or the password
/// is empty or longer than 4,096 bytes.
pub fn secrets_from_env(builder: Builder) -> Result<Builder, SetupError> {
    with_secrets(&Environment::of_process(), builder)
}

pub(super) fn with_secrets(
    environment: &Environment,
    mut builder: Builder,
) -> Result<Builder, SetupError> {
    let read = |variable: &str, file: &str| {
        check_is_path(variable, file)?;
        let secret = ClusterSecret::from_file(file);
        secret.map_err(|error| environment.invalid(variable, with_causes(&error)))
    };
    let remedy = "set it to a file with the members' secret, as from \
        `(umask 077; openssl rand -hex 32 > secret)`, or to `off` if the program sets \
        certificates";
    let file = environment.required("SECRET_FILE", remedy)?;
    if file != OFF {
        builder = builder.secret(read("SECRET_FILE", file)?);
    }
    if let Some(file) = environment.optional("ACCEPT_SECRET_FILE")? {
        builder = builder.accept_secret(read("ACCEPT_SECRET_FILE", file)?);
    }
    if let Some(file) = environment.optional("CLIENT_SECRET_FILE")? {
        builder = builder.client_secret(read("CLIENT_SECRET_FILE", file)?);
    }
    if let Some(file) = environment.optional("ADMIN_PASSWORD_FILE")? {
        check_is_path("ADMIN_PASSWORD_FILE", file)?;
        let admin = admin(file).map_err(|why| environment.invalid("ADMIN_PASSWORD_FILE", why))?;
        builder = builder.superuser(admin);
    }
    Ok(builder)
}

/// Fails if `value` does not look like a path. The error does not show it, because it may be the
/// secret itself, as when a manifest fills the variable with a `secretKeyRef`.
fn check_is_path(variable: &str, value: &str) -> Result<(), SetupError> {
    let path = Path::new(value);
    // A secret in Base64 can have slashes too, but does not name a directory that exists. The root
    // does not count, because it is the parent of a secret whose only slash comes first.
    let has_directory = path.parent().is_some_and(|parent| parent != "/" && parent.is_dir());
    if path.exists() || has_directory {
        return Ok(());
    }
    Err(SetupError::Invalid {
        variable: variable.to_owned(),
        value: "(not shown)".to_owned(),
        why: "there is no such file: it must be the path of a file, and not the secret".to_owned(),
    })
}

/// Returns the identity of the user `admin`, whose password is in `file`.
fn admin(file: &str) -> Result<Identity, String> {
    let password = read_password(file).map_err(|error| error.to_string())?;
    if password.is_empty() {
        return Err("the file must have a password".to_owned());
    }
    let digest = DigestId::of_password("admin", &password).map_err(|error| error.to_string())?;
    Ok(Identity::Digest(digest))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate::Member;

    use super::*;

    fn error_with(pairs: &[(&str, &str)]) -> String {
        with_secrets(&Environment::of(pairs), Member::builder("orders")).unwrap_err().to_string()
    }

    #[test]
    fn running_without_a_secret_must_be_asked_for() {
        assert!(error_with(&[]).contains("SECRET_FILE is not set"));
        assert!(error_with(&[("SECRET_FILE", "")]).contains("must not be empty"));
        with_secrets(&Environment::of(&[("SECRET_FILE", OFF)]), Member::builder("orders"))
            .map(drop)
            .unwrap();
    }

    #[test]
    fn an_unusable_file_is_an_error_that_names_its_variable() {
        let directory = tempfile::tempdir().unwrap();
        let missing = directory.path().join("missing");
        let blank = directory.path().join("blank");
        fs::write(&blank, "\n").unwrap();
        for name in ["SECRET", "ACCEPT_SECRET", "CLIENT_SECRET", "ADMIN_PASSWORD"] {
            let variable = format!("{name}_FILE");
            for file in [&missing, &blank] {
                let file = file.to_str().unwrap();
                let message = error_with(&[("SECRET_FILE", OFF), (&variable, file)]);
                assert!(message.contains(&format!(" {variable}={file:?}: ")), "{message}");
            }
        }
    }

    #[test]
    fn a_secret_in_place_of_its_file_is_not_shown() {
        for variable in ["CLIENT_SECRET_FILE", "ADMIN_PASSWORD_FILE"] {
            // A secret without a slash, with a leading one, and with one in the middle.
            for secret in ["0123tea", "/0123tea", "01/23tea"] {
                let message = error_with(&[("SECRET_FILE", OFF), (variable, secret)]);
                assert!(message.contains(variable) && !message.contains("tea"), "{message}");
            }
        }
    }

    #[test]
    fn a_password_loses_its_line_break_and_must_not_be_empty() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("password");
        fs::write(&file, "tea \r\n").unwrap();
        let expected = Identity::Digest(DigestId::of_password("admin", "tea ").unwrap());
        assert_eq!(admin(file.to_str().unwrap()), Ok(expected));
        fs::write(&file, "\n").unwrap();
        assert!(admin(file.to_str().unwrap()).unwrap_err().contains("must have a password"));
    }
}
