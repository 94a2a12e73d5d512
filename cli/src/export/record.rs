//! One line of an export (cli/README.md, "Exporting a subtree").

use std::time::Duration;

use base64::prelude::*;
use quorate::{
    Bytes, Path,
    tree::{Acl, Grant, Lifetime, Principal},
};
use serde_json::{Map, Value, json};

use crate::{acl, format, print};

/// A znode that does not belong to a session.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Record {
    pub(super) path: Path,
    pub(super) data: Bytes,
    /// `None` if the line leaves the ACL to the parent, or to the existing znode.
    pub(super) acl: Option<Acl>,
    pub(super) lifetime: Lifetime,
}

impl Record {
    pub(super) fn to_line(&self) -> String {
        let mut line = json!({ "path": self.path.as_str(), "data": print::json_data(&self.data) });
        if let Some(acl) = &self.acl {
            let entry =
                |grant: &Grant| format!("{}:{}", acl::describe(&grant.principal), grant.rights);
            line["acl"] = acl.grants().iter().map(entry).collect();
        }
        match self.lifetime {
            Lifetime::Container => line["container"] = true.into(),
            Lifetime::Ttl(ttl) => line["ttl_ms"] = format::millis(ttl).into(),
            _ => {}
        }
        print::json(&line)
    }

    /// Parses a line. No error quotes a value, which may be secret.
    pub(super) fn parse(line: &[u8]) -> Result<Self, String> {
        let mut fields: Map<String, Value> = match serde_json::from_slice(line) {
            Ok(Value::Object(fields)) => fields,
            Ok(_) => return Err("it must be a JSON object".to_owned()),
            Err(error) if error.is_eof() => return Err("it ends in the middle of JSON".to_owned()),
            Err(error) => return Err(format!("it is not valid JSON at column {}", error.column())),
        };
        let path = match fields.remove("path") {
            Some(Value::String(path)) => crate::cluster::path(&path)?,
            _ => return Err("it needs a `path`, which is a string".to_owned()),
        };
        let data = parse_data(fields.remove("data"))?;
        let acl = fields.remove("acl").map(|entries| parse_acl(&entries)).transpose()?;
        let lifetime = match (fields.remove("container"), fields.remove("ttl_ms")) {
            (None | Some(Value::Bool(false)), None) => Lifetime::Unlimited,
            (Some(Value::Bool(true)), None) => Lifetime::Container,
            (None, Some(ms)) => {
                let ms = ms.as_u64().filter(|ms| (1..=TTL_MS_MAX).contains(ms));
                let ms = ms.ok_or(format!("`ttl_ms` must be a number from 1 to {TTL_MS_MAX}"))?;
                Lifetime::Ttl(Duration::from_millis(ms))
            }
            _ => return Err("`container` must be true or false, and excludes `ttl_ms`".to_owned()),
        };
        match fields.keys().next() {
            Some(key) => Err(format!(
                "the field `{}` is unknown: use path, data, acl, container and ttl_ms",
                format::text(key, 64)
            )),
            None => Ok(Self { path, data, acl, lifetime }),
        }
    }

    /// Returns whether the ACL lacks a password's hash, which only `ADMIN` reveals.
    pub(super) fn has_masked_acl(&self) -> bool {
        let mut grants = self.acl.iter().flat_map(Acl::grants);
        grants.any(|grant| matches!(&grant.principal, Principal::Digest(id) if id.hash() == "x"))
    }
}

fn parse_data(data: Option<Value>) -> Result<Bytes, String> {
    let form = r#"`data` must be {"text": "..."} or {"base64": "..."}"#;
    let only_field = data.as_ref().and_then(Value::as_object).filter(|fields| fields.len() == 1);
    match only_field.and_then(|fields| fields.iter().next()).ok_or(form)? {
        (key, Value::String(text)) if key == "text" => Ok(Bytes::copy_from_slice(text.as_bytes())),
        (key, Value::String(text)) if key == "base64" => match BASE64_STANDARD.decode(text) {
            Ok(bytes) => Ok(bytes.into()),
            Err(_) => Err("`base64` is not valid Base64".to_owned()),
        },
        _ => Err(form.to_owned()),
    }
}

fn parse_acl(entries: &Value) -> Result<Acl, String> {
    let form = r#"`acl` must be a list such as ["world:anyone:r"]"#;
    let mut grants = Vec::new();
    for entry in entries.as_array().ok_or(form)? {
        let entry = entry.as_str().ok_or(form)?;
        // That scheme names a file, which a line must not make this process read.
        if entry.starts_with("password:") {
            return Err("an entry of `acl` must name a digest, and not a password".to_owned());
        }
        grants.push(acl::parse(entry).map_err(|failure| failure.to_string())?);
    }
    Acl::new(grants).map_err(|error| error.to_string())
}

/// The longest TTL of a znode, which is ZooKeeper's.
const TTL_MS_MAX: u64 = (1 << 40) - 1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_mistake_in_a_line_is_named() {
        for (rest, expected) in [
            (r#""data":"blue""#, "`data` must be"),
            (r#""data":{"text":"a","base64":""}"#, "`data` must be"),
            (r#""data":{"base64":"?"}"#, "not valid Base64"),
            (r#""data":{"text":""},"acl":["password:a:/etc/passwd:r"]"#, "not a password"),
            (r#""data":{"text":""},"acl":["digest:a:x:r"]"#, "HASH must be"),
            (r#""data":{"text":""},"ttl_ms":0"#, "`ttl_ms` must be"),
            (r#""data":{"text":""},"ttl_ms":5,"container":true"#, "excludes"),
            (r#""data":{"text":""},"ttl":5"#, "`ttl` is unknown"),
            (r#""data":{"text":"#, "not valid JSON"),
        ] {
            let error = Record::parse(format!(r#"{{"path":"/a",{rest}}}"#).as_bytes()).unwrap_err();
            assert!(error.contains(expected), "{rest}: {error}");
        }
    }
}
