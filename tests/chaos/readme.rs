//! The cluster of the README. `readme.py` checks that the two are the same, and runs it.

use quorate::{Member, tcp::ClusterSecret};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let member = Member::builder("orders")
        .data("/var/lib/orders")
        .listen("0.0.0.0:7001")
        .secret(ClusterSecret::from_file("/etc/orders.secret")?)
        .founders(["orders-0:7001", "orders-1:7001", "orders-2:7001"])
        .start()?;
    member.ready().await?;
    println!("the cluster is ready");
    std::future::pending().await // your service runs here
}
