//! Writes the files of the `quorate` command, for a cluster with the name `orders`:
//!
//! - `backup`, which has a label.
//! - `export.jsonl`, an export of `/app` that has each field of a line.
//!
//! This module may only use the API of release 0.10.0.

use std::{fs, net::TcpListener, path::Path as Dir, process::Command, time::Duration};

use quorate::{
    Member,
    tcp::ClusterSecret,
    tree::{Acl, CreateMode, DigestId, Grant, Principal, Rights},
};

use crate::common::{Result, path};

pub(crate) fn write(dir: &Dir, program: &str) -> Result<()> {
    fs::create_dir(dir)?;
    let home = tempfile::tempdir()?;
    let secret = home.path().join("secret");
    fs::write(&secret, "0123456789abcdef")?;
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
    let member = Member::builder("orders")
        .data(home.path().join("data"))
        .listen(&address)
        .founders([&address])
        .secret(ClusterSecret::from_file(&secret)?)
        .found_at_once(true)
        .start()?;
    member.ready().wait()?;

    let client = member.client();
    member.put("/app/text", "caf\u{e9} \"au lait\"\n").wait()?;
    member.put("/app/bytes", vec![0, 159, 255]).wait()?;
    member.put("/app/a name/\u{e9}", "").wait()?;
    member.put_with_ttl("/app/ttl", "for a day", Duration::from_secs(86_400)).wait()?;
    client.create(&path("/app/container"), "", CreateMode::Container).wait()?;
    member.put("/app/container/child", "keeps it").wait()?;
    member.put("/app/guarded", "of ann").wait()?;
    let ann = Principal::Digest(DigestId::of_password("ann", "password")?);
    let everyone = Grant { principal: Principal::World, rights: Rights::READ | Rights::ADMIN };
    let acl = Acl::new([Grant { principal: ann, rights: Rights::ALL }, everyone])?;
    client.set_acl(&path("/app/guarded"), acl, None).wait()?;

    for (arguments, file) in [(["backup", "-"], "backup"), (["export", "/app"], "export.jsonl")] {
        let mut command = Command::new(program);
        command.args(["--connect", &address, "--secret-file"]).arg(&secret).args(arguments);
        if !command.stdout(fs::File::create(dir.join(file))?).status()?.success() {
            return Err(format!("`quorate {}` has failed", arguments[0]).into());
        }
    }
    Ok(())
}
