# Changelog: **Ask for a new cluster.**
# Each of these programs starts a new cluster, in memory or in temporary directories.
edit 's/^    Ok(nodes)$/    nodes[0].found().wait()?;\n&/' examples/driver_cluster.rs
edit 's/^        Ok(Driver::spawn(host)?)$/        let driver = Driver::spawn(host)?;\n        driver.found().wait()?;\n        Ok(driver)/' \
    examples/config_watch.rs
edit 's/node: \(Node::open(config.build()?, restored)?\),/node: { let mut node = \1; node.found(); node },/' \
    examples/embed.rs
edit 's/^        .start()?;$/&\n    member.found();/' examples/quickstart.rs
edit 's/^    let services: Vec<_> = hosts/    hosts[0].found();\n&/' docs/embedding.md
