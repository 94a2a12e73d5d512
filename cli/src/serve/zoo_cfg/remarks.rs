//! Remarks about the keys of a `zoo.cfg` that have no effect. The keys that restrict access never
//! get here, because `security.rs` has already read them.

/// Returns the remarks about `keys`.
pub(super) fn about(keys: impl Iterator<Item = String>) -> Vec<String> {
    let mut remarks = Vec::new();
    let mut unneeded = Vec::new();
    for key in keys {
        let matches = |pattern: &str| match pattern.strip_suffix('*') {
            Some(prefix) => key.starts_with(prefix),
            None => key == pattern,
        };
        match EXPLAINED.iter().find(|(pattern, _)| matches(pattern)) {
            Some((_, why)) => remarks.push(format!("{key}: ignored; {why}")),
            None if UNNEEDED.split_whitespace().any(matches) => unneeded.push(key),
            None => remarks.push(format!("ignoring unknown key {key}")),
        }
    }
    if !unneeded.is_empty() {
        remarks.push(format!("not needed here: {}", unneeded.join(", ")));
    }
    remarks
}

/// The keys of features that an operator may miss, each with its explanation. Here and in
/// [`UNNEEDED`], a final `*` matches any rest.
const EXPLAINED: &[(&str, &str)] = &[
    ("admin.*", "there is no AdminServer, so use the four-letter words or --http"),
    ("audit.*", "there is no audit log"),
    ("authProvider.*", SCHEMES),
    ("ensembleAuthName", SCHEMES),
    ("forceSync", "every write is synced"),
    ("group.*", "each server has one vote, and there are no groups"),
    ("metricsProvider.httpsPort", "metrics are served on httpPort, without TLS"),
    ("oraclePath", "a majority of the voters is always required"),
    ("quorum.auth.*", "servers authenticate with --secret-file or sslQuorum"),
    ("readonlymode.enabled", "there is no read-only mode"),
    ("superUser", SUPERUSER),
    ("weight.*", "each server has one vote"),
    ("SASLAuthenticationProvider.*", SUPERUSER),
    ("X509AuthenticationProvider.superUser", SUPERUSER),
    ("zookeeper.*", "in zoo.cfg, ZooKeeper too reads a property only without this prefix"),
];

const SCHEMES: &str = "the supported schemes are `digest`, `ip` and `x509`";
const SUPERUSER: &str = "set the superuser with DigestAuthenticationProvider.superDigest";

/// Keys that tune ZooKeeper's implementation, or belong to a key that is handled elsewhere.
const UNNEEDED: &str = "allowSaslFailedClients autopurge.* client.certReload \
    clientPortListenBacklog clientTcpKeepAlive closeSessionTxn.* cnxTimeout commitLogCount \
    commitProcessor.* connectToLearnerMasterLimit connection_throttle_* db.autocreate \
    digest.enabled electionAlg electionPortBindRetry emulate353TTLNodes enableEagerACLCheck \
    enforce.auth.schemes extendedTypesEnabled fastleader.* fips-mode flushDelay fsync.* \
    globalOutstandingLimit initLimit jaasLoginRenew jvm.* kerberos.* largeRequest* leader* \
    learner.* localSessions* maxBatchSize maxGetChildrenResponseCacheSize maxResponseCacheSize \
    maxWriteQueuePollTime metricsProvider.* multiAddress.* netty.* nio.* observer* pathStats.* \
    peerType preAllocSize quorum.cnxn.* quorumCnxnTimeoutMs request_* serverCnxnFactory snap* \
    sslQuorumReloadCertFiles syncEnabled syncLimit tcpKeepAlive txnLogSizeLimitInKb version \
    watchManagerName watcherClean* znode.container.*";
