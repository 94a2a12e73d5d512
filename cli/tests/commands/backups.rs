//! `backup` and `restore`.

use std::{
    fs::{self, File},
    path::Path,
};

use crate::{
    Server,
    processes::{Servers, assert_exit},
    quorate, wait_for_output,
};

/// Returns the sorted names in a directory.
fn entries(dir: impl AsRef<Path>) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("a directory").map(|it| it.expect("an entry"));
    let mut names: Vec<_> = entries.map(|it| it.file_name().to_string_lossy().into()).collect();
    names.sort();
    names
}

/// Runs `backup` as the superuser.
fn back_up(server: &Server, file: &str) -> std::process::Output {
    server.run(&["--user", "super", "--password-file", &server.path("password"), "backup", file])
}

#[test]
fn a_survivor_provides_a_backup_without_a_quorum() {
    let mut servers = Servers::start();
    servers.succeed(&["set", "/color", "ultramarine"]);
    // A later write makes the commit of the first one durable.
    servers.succeed(&["set", "/shape", "round"]);
    let get = ["--connect", &servers.peers[2], "get", "/shape"];
    wait_for_output(&get, |_, output| output == "round");
    servers.kill(1);
    servers.kill(2);
    servers.kill(3);
    // Server 3 restarts alone, so it has only what its own disk says is committed.
    servers.start_server(3);
    wait_for_output(&["--connect", &servers.peers[2], "status"], |_, output| {
        output.contains("no leader")
    });
    let file = servers.path("backup");
    assert_exit(&servers.run(&["backup", &file]), 5, "--stale");
    assert_exit(
        &servers.run(&["backup", "--stale", &file]),
        0,
        "warning: the cluster has no quorum",
    );
    let backup = fs::read(&file).expect("it exists");
    assert!(String::from_utf8_lossy(&backup).contains("ultramarine"));
    servers.succeed(&["restore", &file, "--data", &servers.path("new")]);
}

#[test]
fn a_backup_touches_only_its_own_file() {
    let server = Server::start();
    server.say(&["ls"]);
    let dir = server.path("backups");
    fs::create_dir(&dir).expect("it is new");
    // A temporary file that was named by replacing the extension of `b.1` would clobber this one.
    fs::write(format!("{dir}/b.part"), "unrelated").expect("written");
    let file = format!("{dir}/b.1");
    assert_exit(&server.run(&["backup", &file]), 1, "requires a superuser");
    assert_eq!(entries(&dir), ["b.part"]);
    assert_exit(&back_up(&server, &file), 0, "wrote");
    assert_exit(&back_up(&server, &file), 1, "already exists");
    assert_eq!(entries(&dir), ["b.1", "b.part"]);
    // On Windows, the file has the ACL of its directory.
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt as _;
        // A backup has all data regardless of ACLs, so only its owner may read it.
        assert_eq!(fs::metadata(&file).expect("it exists").permissions().mode() & 0o077, 0);
    }
}

#[test]
fn a_failed_restore_leaves_no_files_and_can_be_repeated() {
    let server = Server::start();
    server.say(&["set", "/color", "blue"]);
    let backup = back_up(&server, "-");
    assert_exit(&backup, 0, "wrote");
    let volume = server.path("volume");
    // The root of a new ext4 volume has this directory, and must still count as empty.
    fs::create_dir_all(format!("{volume}/lost+found")).expect("it is new");
    let restore = |bytes: &[u8]| {
        fs::write(server.path("input"), bytes).expect("written");
        let input = File::open(server.path("input")).expect("it exists");
        quorate().args(["restore", "-", "--data", &volume]).stdin(input).output().expect("it runs")
    };
    assert_exit(&restore(&backup.stdout[..backup.stdout.len() / 2]), 1, "cannot restore");
    assert_eq!(entries(&volume), ["lost+found"]);
    // A killed restore leaves this directory behind, which the next one must remove.
    fs::create_dir(format!("{volume}/restore.tmp")).expect("it is new");
    fs::write(format!("{volume}/restore.tmp/MANIFEST"), "").expect("written");
    assert_exit(&restore(&backup.stdout), 0, "first member");
    assert!(!entries(&volume).contains(&"restore.tmp".to_owned()));
    assert!(server.say(&["inspect", &volume]).contains("every checksum holds"));
}

#[test]
fn a_restore_follows_the_layout_of_a_zookeeper_data_directory() {
    let server = Server::start();
    server.say(&["ls"]);
    let backup = server.path("backup");
    assert_exit(&back_up(&server, &backup), 0, "wrote");
    let data_dir = server.path("dataDir");
    fs::create_dir(&data_dir).expect("it is new");
    fs::write(format!("{data_dir}/myid"), "3\n").expect("written");
    // Beside a `myid`, the store belongs in this subdirectory. It takes its member id from that
    // file, and the cluster name `zookeeper` unless `--cluster-name` gives another. `--name` is
    // refused there, because a server opens only a store of the cluster that its zoo.cfg names.
    let store = Path::new(&data_dir).join("quorate").display().to_string();
    assert_exit(&server.run(&["restore", &backup, "--data", &data_dir]), 1, &store);
    assert_exit(&server.run(&["restore", &backup, "--data", &store, "--name=x"]), 2, "zookeeper");
    assert_exit(&server.run(&["restore", &backup, "--data", &store]), 0, "with id 3");
    fs::remove_dir_all(&store).expect("it was restored");
    let named = server.run(&["restore", &backup, "--data", &store, "--cluster-name=x"]);
    assert_exit(&named, 0, "new cluster `x`");
}

#[test]
fn a_cluster_whose_root_is_not_readable_is_healthy_and_can_be_restored() {
    use quorate::{
        Client,
        tree::{Acl, Grant, Principal, Rights},
    };

    let server = Server::start();
    let client = Client::connect([format!("127.0.0.1:{}", server.peer)]).start().expect("a client");
    let acl = Acl::new([Grant { principal: Principal::World, rights: Rights::CREATE }]);
    let acl = acl.expect("a valid ACL");
    client.set_acl(&quorate::Path::root(), acl, None).wait().expect("the root is open");
    assert_exit(&server.run(&["ls", "/"]), 1, "permission denied");
    server.say(&["health"]);
    let file = server.path("backup");
    assert!(back_up(&server, &file).status.success());
    let target = tempfile::tempdir().expect("a directory");
    server.say(&["restore", &file, "--data", &target.path().join("new").display().to_string()]);
}

// Only on Windows can a program block others by having a file open.
#[cfg(windows)]
#[test]
fn a_restore_and_an_inspection_wait_for_a_file_that_a_scanner_has_open() {
    use std::{os::windows::fs::OpenOptionsExt as _, thread, time::Duration};

    // Keeps a file open for 2 s without sharing it, as a virus scanner does.
    let scan = |path: String| {
        let file = File::options().read(true).share_mode(0).open(path).expect("it exists");
        thread::spawn(move || {
            thread::sleep(Duration::from_secs(2));
            drop(file);
        });
    };
    let server = Server::start();
    server.say(&["ls"]);
    let backup = server.path("backup");
    assert_exit(&back_up(&server, &backup), 0, "wrote");
    let data = server.path("restored");
    fs::create_dir_all(format!("{data}/restore.tmp")).expect("it is new");
    fs::write(format!("{data}/restore.tmp/MANIFEST"), "").expect("written");
    scan(format!("{data}/restore.tmp/MANIFEST"));
    assert_exit(&server.run(&["restore", &backup, "--data", &data]), 0, "first member");
    scan(format!("{data}/MANIFEST"));
    assert!(server.say(&["inspect", &data]).contains("every checksum holds"));
}

#[test]
fn a_restore_takes_the_name_from_the_backup_or_asks_for_it() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_string_lossy().into_owned();
    let secret = "0123456789abcdef";
    fs::write(path("secret"), secret).unwrap();
    let cluster = fixtures::cluster::Founders::new("orders", 1, folder.path());
    let member = cluster.founder(0).secret(quorate::tcp::ClusterSecret::new(secret).unwrap());
    let member = member.start().unwrap();
    member.put("/a", "1").wait().unwrap();
    let run = |arguments: &[&str]| quorate().args(arguments).output().unwrap();

    let connect = ["--connect", &cluster.addresses()[0], "--secret-file", &path("secret")];
    assert_exit(&run(&[&connect[..], &["backup", &path("new")]].concat()), 0, "wrote");
    let facts = String::from_utf8(run(&["inspect", &path("new")]).stdout).unwrap();
    assert!(facts.starts_with("cluster_name    orders\ntaken           20"), "{facts}");
    assert_exit(&run(&["restore", &path("new"), "--data", &path("one")]), 0, "cluster `orders`");

    let mut damaged = fs::read(path("new")).unwrap();
    damaged[6] ^= 1;
    fs::write(path("damaged"), damaged).unwrap();
    assert_exit(&run(&["inspect", &path("damaged")]), 1, "label of the backup is damaged");

    let image = member.client().image().wait().unwrap();
    fs::write(path("old"), Vec::from_iter(image.chunks()).concat()).unwrap();
    let restore = ["restore", &path("old"), "--data", &path("two")];
    assert_exit(&run(&restore), 2, "does not record the name");
    assert_exit(&run(&[&restore[..], &["--name", "orders"]].concat()), 0, "cluster `orders`");
}
