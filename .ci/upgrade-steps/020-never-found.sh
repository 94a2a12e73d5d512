# Changelog: **Remove `never_found`.**
edit 's/\.never_found(.*);$/;/' anchors/examples/orders/founders.rs
edit '/\.never_found(/d' tests/programs/service/src/main.rs
