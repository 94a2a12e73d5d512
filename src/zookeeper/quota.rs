//! ZooKeeper's quota interface: the znodes under `/zookeeper/quota`.
//!
//! `/zookeeper/quota/a/zookeeper_limits` holds the limits of `/a`. Writing that znode also sets
//! quorate's own quota of `/a` in the same transaction. `/zookeeper/quota/a/zookeeper_stats`
//! reports the usage.

use crate::{
    base::{
        op::{Op, Quota, Usage},
        path::Path,
    },
    zookeeper::code::ErrorCode,
};

/// Returns the quota operation implied by writing `data` to `path`, or by deleting it (`None`).
///
/// # Errors
///
/// Returns [`ErrorCode::BadArguments`] if `data` is not a valid list of limits.
pub(super) fn implied_op(path: &str, data: Option<&[u8]>) -> Result<Option<Op>, ErrorCode> {
    let Some(path) = subject(path, "/zookeeper_limits") else {
        return Ok(None);
    };
    let quota = data.map(|data| parse_limits(data).ok_or(ErrorCode::BadArguments)).transpose()?;
    Ok(Some(Op::SetQuota { path, quota }))
}

/// Returns the znode whose usage is reported at `path`, if that is a statistics znode.
pub(super) fn subject_of_stats(path: &str) -> Option<Path> {
    subject(path, "/zookeeper_stats")
}

/// Returns the znode that `path` is about, if `path` is below [`ROOT`] and ends with `name`. As in
/// ZooKeeper, the root cannot have a quota: its remainder is empty, which is no valid path.
fn subject(path: &str, name: &str) -> Option<Path> {
    let path = path.strip_prefix(ROOT)?.strip_suffix(name)?;
    Path::new(path).ok()
}

/// Parses limits such as `count=5,bytes=-1;countHardLimit=9`. A negative or empty value means
/// unlimited. `count` and `bytes` are soft limits, which reject no write.
fn parse_limits(data: &[u8]) -> Option<Quota> {
    let mut quota = Quota::default();
    let pairs = std::str::from_utf8(data).ok()?.split([',', ';']).filter(|pair| !pair.is_empty());
    for pair in pairs {
        let mut parts = pair.split('=');
        let name = parts.next()?;
        let value = parts.next()?;
        let value: i64 = if value.is_empty() { -1 } else { value.parse().ok()? };
        let limit = u64::try_from(value).ok();
        match name {
            "count" => quota.nodes_soft = limit,
            "bytes" => quota.bytes_soft = limit,
            "countHardLimit" => quota.nodes_hard = limit,
            "byteHardLimit" => quota.bytes_hard = limit,
            // Unknown names are ignored.
            _ => {}
        }
    }
    Some(quota)
}

/// Formats the data of a statistics znode.
pub(super) fn stats(usage: Usage) -> String {
    format!("count={},bytes={}", usage.nodes, usage.bytes)
}

const ROOT: &str = "/zookeeper/quota";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_read_as_zookeepers_clients_write_them() {
        let none = Quota::default();
        let soft = Quota { nodes_soft: Some(5), ..none };
        for (data, expected) in [
            ("", Some(none)),
            ("count=-1,bytes=-1", Some(none)),
            ("count=5,bytes=-1", Some(soft)),
            ("count=5,bytes=-1;countHardLimit=-1;byteHardLimit=", Some(soft)),
            (
                "count=5,bytes=7;byteHardLimit=9;countHardLimit=0",
                Some(Quota {
                    bytes_soft: Some(7),
                    bytes_hard: Some(9),
                    nodes_hard: Some(0),
                    ..soft
                }),
            ),
            ("later=3,count=5", Some(soft)),
            ("count", None),
            ("count=many", None),
            ("count=99999999999999999999", None),
        ] {
            assert_eq!(parse_limits(data.as_bytes()), expected, "{data}");
        }
        assert_eq!(parse_limits(&[0xff]), None);
        assert_eq!(stats(Usage { nodes: 2, bytes: 10 }), "count=2,bytes=10");
    }

    #[test]
    fn only_these_names_below_the_root_of_quotas_mean_a_quota() {
        let path = |text: &str| Path::new(text).ok();
        assert_eq!(subject_of_stats("/zookeeper/quota/a/b/zookeeper_stats"), path("/a/b"));
        let taken = Op::SetQuota { path: path("/a").expect("a path"), quota: None };
        assert_eq!(implied_op("/zookeeper/quota/a/zookeeper_limits", None), Ok(Some(taken)));
        let bad = implied_op("/zookeeper/quota/a/zookeeper_limits", Some(b"count"));
        assert_eq!(bad, Err(ErrorCode::BadArguments));
        // None of these is the limits znode of a path, so the invalid data is never parsed.
        for other in [
            "/zookeeper/quota/zookeeper_limits",
            "/zookeeper/quota/a/zookeeper_stats",
            "/zookeeper/quota/a/b",
            "/zookeeper/quotas/a/zookeeper_limits",
            "/a/zookeeper_limits",
        ] {
            assert_eq!(implied_op(other, Some(b"count")), Ok(None), "{other}");
        }
        assert_eq!(subject_of_stats("/zookeeper/quota/a/zookeeper_limits"), None);
    }
}
