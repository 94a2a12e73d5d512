//! Access control for the page of `quorate ui`. The page uses the operator's credentials, which
//! other users of the machine and other web sites must not borrow.

use std::{
    net::{IpAddr, SocketAddr},
    path::Path,
};

use base64::prelude::*;
use subtle::ConstantTimeEq as _;

use crate::{failure::Failure, http::Request};

/// The secret that must be the first segment of every path.
pub(super) struct Token(String);

impl Token {
    pub(super) fn random() -> Result<Self, Failure> {
        // These 144 bits give 24 characters of Base64.
        let mut bytes = [0; 18];
        getrandom::fill(&mut bytes)
            .map_err(|error| Failure::failed(format!("cannot generate a token: {error}")))?;
        Ok(Self(BASE64_URL_SAFE_NO_PAD.encode(bytes)))
    }

    pub(super) fn read(file: &Path) -> Result<Self, Failure> {
        let text = quorate::tcp::read_password(file).map_err(Failure::usage)?;
        // An editor may have added a byte order mark, which a URL cannot have.
        let token = text.trim_start_matches('\u{feff}').trim();
        let is_allowed =
            |character: char| character.is_ascii_alphanumeric() || "-_".contains(character);
        if !(16..=256).contains(&token.len()) || !token.chars().all(is_allowed) {
            return Err(Failure::in_file(
                file,
                "must have 16 to 256 letters, digits, `-` or `_`, as from \
                 `(umask 077; openssl rand -hex 16 > token)`",
            ));
        }
        Ok(Self(token.to_owned()))
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the rest of the request's target, if it has the token and is meant for this machine.
    pub(super) fn admit<'a>(&self, request: &'a Request) -> Option<&'a str> {
        let (token, rest) = request.target.strip_prefix('/')?.split_once('/')?;
        // A comparison in constant time does not reveal how much of a guess was right.
        let has_token = bool::from(token.as_bytes().ct_eq(self.0.as_bytes()));
        if !has_token || !is_loopback_host(request.host.as_deref()?) {
            return None;
        }
        Some(rest)
    }
}

/// Returns whether a `Host` header names this machine. Any other name may belong to a web site that
/// has pointed it here (DNS rebinding). The port is ignored, because a tunnel may change it.
fn is_loopback_host(host: &str) -> bool {
    let has_port = |(_, port): &(&str, &str)| port.parse::<u16>().is_ok();
    let name = host.rsplit_once(':').filter(has_port).map_or(host, |(name, _)| name);
    let address = name.trim_matches(['[', ']']).parse::<IpAddr>();
    name.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback())
}

/// Parses the value of `--listen`.
pub(super) fn loopback(text: &str) -> Result<SocketAddr, String> {
    let address = text.parse::<SocketAddr>().ok().filter(|address| address.ip().is_loopback());
    address.ok_or_else(|| {
        "must be a loopback address with a port, such as 127.0.0.1:7080; for a Prometheus on \
         another machine, use --metrics-listen"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_names_and_addresses_are_accepted() {
        for host in ["localhost", "LocalHost:80", "127.0.0.1:7080", "[::1]:1", "[::1]"] {
            assert!(is_loopback_host(host), "{host}");
        }
        for host in ["", "example.test", "localhost.example.test:80", "127.0.0.1.test", "10.0.0.1"]
        {
            assert!(!is_loopback_host(host), "{host}");
        }
        assert!(loopback("[::1]:0").is_ok() && loopback("0.0.0.0:80").is_err());
    }
}
