# Changelog: **List the rebuildable subtrees.**
edit 's|\(\.anchor(.*, tokio::spawn\))|\1, \&["/"])|' docs/{anchor-platforms,failures}.md \
    anchors/README.md anchors/examples/orders/testbed.rs
edit 's|pod_builder("orders")|pod_builder("orders", \&["/"])|' \
    anchors/examples/orders/{main,testbed}.rs
