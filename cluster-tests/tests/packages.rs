//! Tests that the packages of `make dist` work without a source checkout.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_tests::client::Client;
use cluster_tests::cluster::Cluster;
use cluster_tests::process::{self, Process};
use cluster_tests::{http, ports, wait};
use serde_json::json;

/// Packing the large program of the tests takes a while on a busy machine.
const PATIENCE: Duration = Duration::from_secs(180);

/// Runs a shell script in a directory to its end, and returns what it printed.
async fn shell(directory: &Path, script: &str) -> String {
    let script = format!("cd '{}'\n{script}", directory.display());
    let command = ["bash", "-euc", &script].map(str::to_owned);
    let (status, text) = process::run(&command, PATIENCE).await.unwrap();
    assert!(status.success(), "{script}: {text}");
    text
}

/// Returns the directory entry whose name ends with `ending`.
fn find(directory: &Path, ending: &str) -> PathBuf {
    let entries = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let mut found = entries.filter(|path| path.to_string_lossy().ends_with(ending));
    found.next().unwrap_or_else(|| panic!("there is no *{ending}"))
}

/// Packs the program that the tests run. Returns the directory with both packages in it.
async fn pack(directory: &Path, packer: &str) -> PathBuf {
    let flotilla = Cluster::builder(1).prepare().unwrap().command("n1").remove(0);
    let flotilla = Path::new(&flotilla).canonicalize().unwrap();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/dist.sh");
    let variables = format!("SYSTEM_ONLY=1 DPKG_DEB={packer}");
    shell(directory, &format!("{variables} '{script}' '{}' dist", flotilla.display())).await;
    directory.join("dist")
}

async fn assert_stripped(directory: &Path, program: &str) {
    let sections = shell(directory, &format!("readelf --sections --wide {program}")).await;
    assert!(sections.contains(".text"), "{sections}");
    assert!(!sections.contains(".symtab") && !sections.contains(".debug_info"), "{sections}");
}

/// Starts a single node with `command`, and checks that it serves the demo page and a client.
async fn serves_the_chat(directory: &Path, command: &str) {
    let [listen, admin, cluster] = std::array::from_fn(|_| ports::free_address());
    let script = format!(
        "cd '{}' && exec {command} --listen {listen} --admin {admin} \
         --cluster-address {cluster} --seeds {cluster}",
        directory.display()
    );
    let command = ["bash", "-c", &script].map(str::to_owned);
    let mut node = Process::start(&command, &directory.join("node.log")).unwrap();
    node.wait_started(admin).await;
    let ready = format!("http://{admin}/readyz");
    wait::until("the node to be ready", async || match http::get(&ready).await {
        Ok(answer) if answer.status.is_success() => Ok(()),
        _ => Err(node.log_tail(10)),
    })
    .await;

    let url = format!("http://{listen}");
    let page = http::get(&format!("{url}/")).await.unwrap();
    assert!(page.body.contains("<title>Flotilla demo</title>"), "{}", page.body);
    let client = Client::connect(&url).await.unwrap();
    assert_eq!(client.call("echo", &[json!("hello")]).await.unwrap(), [json!("hello")]);
    client.disconnect().await;

    node.terminate();
    let status = node.wait_exit(PATIENCE).await.unwrap_or_else(|error| panic!("{error}"));
    assert!(status.success(), "{}", node.log_tail(20));
    assert!(directory.join("data").is_dir(), "the data is where the node was started");
}

#[tokio::test]
async fn archive_runs_where_it_is_unpacked() {
    let directory = tempfile::tempdir().unwrap();
    let dist = pack(directory.path(), "dpkg-deb").await;
    let archive = find(&dist, ".tar.gz");
    let unpack = format!("mkdir unpacked; tar -xzf '{}' -C unpacked", archive.display());
    shell(directory.path(), &unpack).await;
    let folder = find(&directory.path().join("unpacked"), "");
    for file in
        ["LICENSE", "README.md", "deploy/alerts.yml", "docs/operations/cluster-management.md"]
    {
        assert!(folder.join(file).is_file(), "{file}");
    }
    assert_stripped(&folder, "flotilla").await;
    serves_the_chat(&folder, "./flotilla --config deploy/single.toml").await;
}

/// Builds the package with and without `dpkg-deb`.
#[tokio::test]
async fn debian_package_has_a_program_a_unit_and_settings_that_fit() {
    for packer in ["dpkg-deb", "no-dpkg-deb"] {
        let directory = tempfile::tempdir().unwrap();
        let deb = find(&pack(directory.path(), packer).await, ".deb");
        let unpack = "mkdir control root
            tar -xzf control.tar.gz -C control
            tar -xzf data.tar.gz -C root";
        shell(directory.path(), &format!("ar x '{}'\n{unpack}", deb.display())).await;

        let read = |path: &str| std::fs::read_to_string(directory.path().join(path)).unwrap();
        let control = read("control/control");
        assert!(control.contains("\nDepends: libc6 (>= 2."), "{control}");
        assert_eq!(read("control/conffiles"), "/etc/flotilla.toml\n");
        let unit = read("root/usr/lib/systemd/system/flotilla.service");
        let start = "\nExecStart=/usr/bin/flotilla --config /etc/flotilla.toml\n";
        assert!(unit.contains(start), "{unit}");

        let root = directory.path().join("root");
        let check = "usr/bin/flotilla --config etc/flotilla.toml --check-config";
        let secret = "FLOTILLA_CLUSTER__SECRET=$(usr/bin/flotilla secret)";
        shell(&root, &format!("! {check} && {secret} {check}")).await;
        // `systemd-analyze` requires the program to exist, so point the unit at the unpacked one.
        let verify = "command -v systemd-analyze || exit 0
            unit=usr/lib/systemd/system/flotilla.service
            sed -i \"s|=/usr/bin/|=$PWD/usr/bin/|\" $unit
            systemd-analyze verify ./$unit";
        shell(&root, verify).await;
        assert_stripped(&root, "usr/bin/flotilla").await;
        let single = "usr/bin/flotilla --config usr/share/doc/flotilla/single.toml";
        serves_the_chat(&root, single).await;
    }
}
