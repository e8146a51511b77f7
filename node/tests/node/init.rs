//! Tests the files that the command `init` writes. `cluster-tests/js/packages` installs them.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Output};

use tempfile::TempDir;

const MACHINES: [&str; 2] = ["--nodes=10.0.0.1,10.0.0.2,10.0.0.3", "--domain=chat.example.com"];
const CLUSTER: [&str; 3] = [MACHINES[0], MACHINES[1], "--app-on=all"];
const OWN_SETTING: &str = "drain_rate = 500\n";

struct Project(TempDir);

impl Project {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn flotilla(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_flotilla"));
        command.env_clear().current_dir(self.0.path());
        command
    }

    fn init(&self, flags: &[&str]) -> String {
        // A variable of the user's shell is no setting of the application.
        let mut command = self.flotilla();
        command.env("FLOTILLA_ENGINE__PATH", "/of-the-shell").arg("init").args(flags);
        stdout(command.output().unwrap())
    }

    fn refusal(&self, flags: &[&str]) -> String {
        let output = self.flotilla().arg("init").args(flags).output().unwrap();
        assert!(!output.status.success(), "{flags:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join("flotilla").join(name)).unwrap()
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join("flotilla").join(name), text).unwrap();
    }

    fn files(&self) -> BTreeMap<String, String> {
        let entries = fs::read_dir(self.0.path().join("flotilla")).unwrap().map(Result::unwrap);
        let files = entries.filter(|entry| entry.path().is_file());
        let names = files.map(|file| file.file_name().into_string().unwrap());
        names.map(|name| (name.clone(), self.read(&name))).collect()
    }

    /// The settings of a node in production. Fails if they cannot work, or cause a warning.
    fn node_settings(&self) -> String {
        let secrets = self.read("secrets.env");
        let secrets = secrets.lines().filter(|line| !line.starts_with('#'));
        let mut command = self.flotilla();
        command.envs(secrets.map(|line| line.split_once('=').unwrap()));
        command.args(["settings", "-c", "flotilla/cluster.toml", "-c", "flotilla/settings.toml"]);
        let output = command.args(["--cluster-address", "10.0.0.1:5001"]).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stderr), "");
        stdout(output)
    }
}

fn stdout(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}

#[test]
fn printed_command_for_development_accepts_the_settings() {
    for (flags, ending) in [
        (&[][..], "--no-tokens"),
        (&["--backend=python", "--shared-state"], "--no-tokens"),
        (&["--backend=http"], "--no-workers"),
        (&["--backend=rust"], "--nodes 3"),
    ] {
        let project = Project::new();
        let printed = project.init(flags);
        let recovery =
            if flags == ["--backend=http"] { "Recovery is on" } else { "Recovery is off" };
        assert_has(&printed, recovery);
        assert_has(&printed, "docs/guides/connection-state-recovery.md");
        let program = if flags == ["--backend=rust"] { "  cargo run -- " } else { "  flotilla " };
        let command = printed.lines().find_map(|line| line.strip_prefix(program)).unwrap();
        assert!(command.ends_with(ending), "{command}");
        let checked = project.flotilla().args(command.split(' ')).arg("--check-config").output();
        assert_eq!(stdout(checked.unwrap()), "the settings are right\n");
        assert_eq!(Vec::from_iter(project.files().into_keys()), ["init.json", "settings.toml"]);
    }
}

/// Defaults that no generated file needs to repeat.
const SAFE_VALUES: [&str; 4] = [
    "skip_middlewares = false",
    "drain_handlers = true",
    "isolation_timeout = \"30s\"",
    "stall_grace = \"2s\"",
];

#[test]
fn only_http_gets_tokens_and_recovery_and_no_backend_repeats_safe_defaults() {
    for (backend, apps, namespaces) in [
        ("node", "[\"gateway\"]", "[]"),
        ("python", "[\"gateway\"]", "[]"),
        ("http", "[\"push\"]", "[\"*\"]"),
        ("rust", "[]", "[]"),
    ] {
        let project = Project::new();
        project.init(&["--backend", backend]);
        project.init(&CLUSTER);
        for name in ["settings.toml", "cluster.toml", "init.json"] {
            let text = project.read(name);
            assert!(!SAFE_VALUES.iter().any(|line| text.contains(line)), "{name}");
        }
        let settings = project.node_settings();
        // The `install` of 0.2.0 refuses a binary that does not print this line.
        assert_has(&settings, "\ncompatibility = \"0.1.9\"");
        assert_eq!(settings.contains("\nrecovery = false"), backend != "http", "{backend}");
        for line in SAFE_VALUES.iter().filter(|it| backend == "http" || !it.starts_with("skip")) {
            assert_has(&settings, line);
        }
        assert_has(&settings, &format!("apps = {apps} "));
        assert_has(&settings, &format!("auth.namespaces = {namespaces} "));
    }
}

#[test]
fn flags_leave_recovery_out_and_choose_one_active_worker_also_in_a_later_run() {
    let project = Project::new();
    project.init(&["--recovery"]);
    assert_has(&project.init(&CLUSTER), "Recovery is on");
    project.init(&["--no-recovery"]);
    project.init(&["--shared-state"]);
    let settings = project.node_settings();
    assert_has(&settings, "\nrecovery = false");
    assert_has(&settings, "gateway.placement = \"single\"");
    assert_has(&project.read("flotilla-app.service"), "FLOTILLA_STANDBY_EMITS=local");
}

#[test]
fn recovery_flag_writes_the_large_window_and_changes_nothing_else() {
    let (project, reference) = (Project::new(), Project::new());
    let choices = ["--backend=python", "--shared-state"];
    reference.init(&[&choices[..], &["--recovery"]].concat());
    assert_has(&project.init(&choices), "add --recovery");
    let older = project.read("settings.toml");
    assert_has(&project.init(&CLUSTER), "Recovery is off");
    let before = project.files();
    assert_eq!(before["settings.toml"], older);

    assert_has(&project.init(&["--recovery"]), "Wrote into flotilla: settings.toml\n");
    assert_eq!(project.read("settings.toml"), reference.read("settings.toml"));
    assert_has(&project.read("settings.toml"), "max_bytes = \"256 MiB\"");
    assert_has(&project.node_settings(), "\nrecovery.skip_middlewares = false");
    for flags in [&[][..], &["--recovery"]] {
        assert_has(&project.init(flags), "Changed no file");
    }
    project.init(&["--no-recovery"]);
    assert_eq!(project.files(), before);
}

#[test]
fn recovery_flag_keeps_edited_settings_and_repeats_a_discarded_proposal() {
    let project = Project::new();
    project.init(&["--no-recovery"]);
    let edited = project.read("settings.toml") + OWN_SETTING;
    project.write("settings.toml", &edited);
    for _ in 0..2 {
        let printed = project.init(&["--recovery"]);
        assert_has(&printed, "from settings.toml.new");
        assert_has(&printed, "Recovery is off");
        assert_eq!(project.read("settings.toml"), edited);
        let proposal = project.read("settings.toml.new");
        assert_has(&proposal, "max_bytes = \"256 MiB\"");
        fs::remove_file(project.0.path().join("flotilla/settings.toml.new")).unwrap();
    }
    project.write("settings.toml", &(edited + "[recovery]\nmax_bytes = \"1 GiB\"\n"));
    let printed = project.init(&["--recovery"]);
    assert_has(&printed, "Recovery is on");
    assert!(!printed.contains(".new"), "{printed}");
}

#[test]
fn printed_move_adds_recovery_to_edited_settings() {
    for line_end in ["\n", "\r\n"] {
        let project = Project::new();
        project.init(&[&CLUSTER[..], &["--no-recovery"]].concat());
        let edited = project.read("settings.toml") + "[engine]\npath = \"/live\" # mine";
        let edited = edited.replace('\n', line_end);
        project.write("settings.toml", &edited);
        let path = project.0.path().join("flotilla/settings.toml");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        assert_has(&project.init(&["--recovery"]), "\n  mv ");
        assert!(!project.read("settings.toml.new").contains("mine"));

        let printed = project.init(&[]);
        let command = printed.lines().find(|line| line.starts_with("  mv ")).unwrap();
        let mut shell = Command::new("sh");
        stdout(shell.args(["-c", command]).current_dir(project.0.path()).output().unwrap());
        let printed = project.init(&[]);
        assert_has(&printed, "Recovery is on");
        assert!(!printed.contains(".new"), "{printed}");
        assert!(project.read("settings.toml").starts_with(&(edited + line_end)));
        assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o640);
    }
}

#[test]
fn merged_settings_are_offered_only_while_they_lose_nothing() {
    let project = Project::new();
    let has_merged = || project.files().contains_key("settings.toml.merged.new");
    project.init(&["--no-recovery"]);
    let edited = project.read("settings.toml") + "# mine\n";
    project.write("settings.toml", &edited);
    assert_has(&project.init(&["--recovery"]), "  mv ");
    project.write("settings.toml", &(edited + "# later\n"));
    assert!(!project.init(&[]).contains("  mv "));
    assert!(!project.init(&["--recovery", "--shared-state"]).contains("  mv ") && !has_merged());

    assert_has(&project.init(&["--recovery"]), "  mv ");
    let dir = project.0.path().join("flotilla");
    fs::rename(dir.join("settings.toml.new"), dir.join("settings.toml")).unwrap();
    assert!(!project.init(&[]).contains(".new") && !has_merged());
}

#[test]
fn quick_starts_leave_recovery_out_and_the_production_guide_keeps_the_choice() {
    let run_page = |project: &Project, page: &str| {
        let text = fs::read_to_string(format!("{}/../{page}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let set_up = text.split("\n## Routine tasks\n").next().unwrap();
        let lines = set_up.lines().map(|line| line.trim_start().trim_start_matches("npx "));
        for flags in lines.filter_map(|line| line.strip_prefix("flotilla init")) {
            project.init(&Vec::from_iter(flags.split_whitespace().take_while(|it| *it != "#")));
        }
        project.read("settings.toml").contains("[recovery]")
    };
    for quick_start in ["docs/getting-started/nodejs.md", "docs/getting-started/python.md"] {
        let project = Project::new();
        let pages = [
            quick_start,
            "docs/operations/deploying-with-systemd.md",
            "docs/guides/connection-state-recovery.md",
            "docs/operations/deploying-with-systemd.md",
        ];
        assert_eq!(pages.map(|page| run_page(&project, page)), [false, false, true, true]);
    }
}

#[test]
fn only_new_settings_get_the_large_window() {
    const LARGE: &str = "max_bytes = \"256 MiB\"\n";
    for line in [LARGE, "max_bytes = \"1 GiB\"\n", "max_bytes = 5000000\n", ""] {
        let project = Project::new();
        project.init(&["--recovery"]);
        assert_has(&project.read("settings.toml"), LARGE);
        project.write("settings.toml", &project.read("settings.toml").replace(LARGE, line));
        project.init(&["--shared-state"]);
        let text = project.read(if line == LARGE { "settings.toml" } else { "settings.toml.new" });
        assert_has(&text, "single");
        let kept: String =
            text.split_inclusive('\n').filter(|it| it.contains("max_bytes")).collect();
        assert_eq!(kept, line);
    }
}

#[test]
fn folder_with_the_name_of_a_script_is_kept() {
    let project = Project::new();
    fs::create_dir_all(project.0.path().join("flotilla/deploy")).unwrap();
    assert_has(&project.init(&CLUSTER), "deploy.new");
    assert!(project.read("deploy.new").starts_with("#!"));
}

#[test]
fn secrets_are_private_and_ignored_by_git() {
    let project = Project::new();
    project.init(&CLUSTER);
    project.write("privkey.pem", "a key");
    let mode = |name| fs::metadata(project.0.path().join(name)).unwrap().permissions().mode();
    let modes = ["flotilla", "flotilla/secrets.env", "flotilla/app.env"].map(|it| mode(it) & 0o77);
    assert_eq!(modes, [0; 3]);
    let git = |args: &[&str]| {
        stdout(Command::new("git").args(args).current_dir(project.0.path()).output().unwrap())
    };
    git(&["init"]);
    let tracked = git(&["ls-files", "--others", "--exclude-standard"]);
    assert_has(&tracked, "flotilla/settings.toml");
    assert!(!tracked.contains(".pem"), "{tracked}");
    let secrets = project.read("secrets.env");
    let secrets: Vec<_> = secrets.lines().skip(1).filter_map(|it| it.split('=').nth(1)).collect();
    assert_eq!(secrets.len(), 4);
    for name in tracked.lines() {
        let text = fs::read_to_string(project.0.path().join(name)).unwrap();
        assert!(!secrets.iter().any(|secret| text.contains(secret)), "{name}");
    }
}

#[test]
fn later_run_keeps_secrets_and_edits_and_updates_the_rest() {
    let project = Project::new();
    project.init(&["--recovery"]);
    let settings = OWN_SETTING.to_owned() + &project.read("settings.toml");
    project.write("settings.toml", &settings);
    project.init(&CLUSTER);
    project.write("haproxy.cfg", &(project.read("haproxy.cfg") + "# mine\n"));
    let before = project.files();
    assert_has(&project.init(&CLUSTER), "Changed no file");
    let mut after = project.files();
    after.insert("init.json".to_owned(), before["init.json"].clone());
    assert_eq!(after, before);

    let printed = project.init(&["--nodes=10.0.0.1,10.0.0.2,10.0.0.3,10.0.0.4", "--no-recovery"]);
    for name in ["settings.toml", "haproxy.cfg", "secrets.env", "app.env"] {
        assert_eq!(project.read(name), before[name]);
    }
    for name in ["cluster.toml", "prometheus.yml", "install", "haproxy.cfg.new"] {
        assert_has(&project.read(name), "10.0.0.4");
    }
    assert_has(&printed, "from haproxy.cfg.new");
}

#[test]
fn removed_setting_is_refused_and_no_file_changes() {
    let project = Project::new();
    project.init(&CLUSTER);
    let older = format!("compatibility = \"0.1.9\"\n{}", project.read("settings.toml"));
    project.write("settings.toml", &older);
    let before = project.files();
    for flag in ["--nodes=10.0.0.1,10.0.0.2,10.0.0.4", "--no-recovery"] {
        let output = project.flotilla().args(["init", flag]).output().unwrap();
        assert!(!output.status.success(), "{flag}");
        let error = String::from_utf8_lossy(&output.stderr);
        assert_has(&error, "compatibility: was removed");
        assert_eq!(project.files(), before);
    }
}

#[test]
fn lists_only_what_is_missing() {
    let project = Project::new();
    let names = ["flotilla_*.deb", "fullchain.pem", "privkey.pem", "app/", "start"];
    let printed = project.init(&CLUSTER);
    for name in names {
        assert_has(&printed, &format!("\n  {name} "));
    }
    assert_has(&printed, "443 to everybody");
    for name in ["flotilla_1_amd64.deb", "fullchain.pem", "privkey.pem", "app/app.js", "start"] {
        project.write(name, "added");
    }
    assert!(!project.init(&[]).contains("still lacks"));
    assert_has(&project.init(&["--backend=http"]), "FLOTILLA_AUTH__SECRETS in secrets.env");
}

#[test]
fn engine_path_and_addresses_of_ipv6_stay_text() {
    let project = Project::new();
    project.init(&[]);
    let engine = "[engine]\npath = \"/it's/$HOME/@PAGES@/\"\n";
    project.write("settings.toml", &(project.read("settings.toml") + engine));
    project.init(&["--nodes=FD00:0::1, fd00::2,fd00::3", "--domain=no", "--app-on=all"]);
    assert_has(&project.read("haproxy.cfg"), r"path_beg '/it'\''s/$HOME/@PAGES@/'");
    assert_has(&project.read("haproxy.cfg"), " [fd00::1]:3001 ");
    assert_has(&project.read("prometheus.yml"), "[\"[fd00::1]:4001\", ");
    assert_has(&project.read("install"), "nodes=('fd00::1' 'fd00::2' 'fd00::3')");
    assert_has(&project.read("flotilla-app.service"), "=ws://[fd00::1]:6001,");
    assert_has(&project.node_settings(), "[\"[fd00::1]:5001\", ");
}

#[test]
fn install_gives_haproxy_a_path_that_was_set_after_init() {
    let project = Project::new();
    project.init(&[&MACHINES[..], &["--shared-state"]].concat());
    let install = project.read("install");
    let (_, rest) = install.split_once("path=$path awk '").unwrap();
    let (program, _) = rest.split_once("' haproxy.cfg").unwrap();
    let mut awk = Command::new("awk");
    awk.arg(program).arg(project.0.path().join("flotilla/haproxy.cfg")).env("path", "'/live'");
    let rewritten = stdout(awk.output().unwrap());
    for line in ["path_beg '/live'/\n", "httpchk GET '/live'/active\n", "httpchk GET /readyz\n"] {
        assert_has(&rewritten, line);
    }
}

#[test]
fn bad_flags_name_the_fix_and_write_nothing() {
    let ten: Vec<_> = (1..=10).map(|last| format!("10.0.0.{last}")).collect();
    let ten = format!("--nodes={}", ten.join(","));
    let [nodes, domain] = MACHINES;
    for (flags, message) in [
        (["--nodes=3", domain], "not their number"),
        (["--nodes=10.0.0.1,10.0.0.2", domain], "three machines"),
        (["--nodes=10.0.0.1,10.0.0.2,::ffff:10.0.0.1", domain], "appears twice"),
        (["--nodes=10.0.0.1,10.0.0.2,fd00::3", domain], "all IPv4 or all IPv6"),
        (["--nodes=10.0.0.1,10.0.0.2,0.0.0.0", domain], "cannot connect"),
        (["--nodes=10.0.0.1:5001,10.0.0.2,10.0.0.3", domain], "host names or ports"),
        (["--nodes=10.0.0.1,$(id),10.0.0.3", domain], "not an IP address"),
        ([&ten, domain], "two clusters"),
        ([nodes, "--domain=https://chat.example.com"], "without https://"),
        ([nodes, "--domain=a'b\nc"], "a DNS name"),
        ([nodes, "--domain="], "a DNS name"),
        ([nodes, "--no-recovery"], "needs --domain"),
        ([domain, "--no-recovery"], "needs --nodes"),
        (["--recovery", "--no-recovery"], "cannot be used with"),
        (["--backend=http", "--shared-state"], "is for workers"),
    ] {
        let project = Project::new();
        let output = project.flotilla().arg("init").args(flags).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{flags:?}");
        assert_has(&String::from_utf8_lossy(&output.stderr), message);
        assert_eq!(fs::read_dir(project.0.path()).unwrap().count(), 0, "{flags:?}");
    }
}

#[test]
fn program_with_the_name_of_the_folder_is_left_alone() {
    let project = Project::new();
    fs::write(project.0.path().join("flotilla"), "the program").unwrap();
    let output = project.flotilla().arg("init").output().unwrap();
    assert_has(&String::from_utf8_lossy(&output.stderr), "--dir");
    assert_has(&project.init(&["--dir=my cluster"]), "--config 'my cluster/settings.toml' ");
}

#[test]
fn new_list_of_machines_gets_steps_that_keep_the_quorum() {
    let project = Project::new();
    assert!(!project.init(&CLUSTER).contains("have changed"));
    let printed = project.init(&["--nodes=10.0.0.1,10.0.0.2,10.0.0.4"]);
    let steps = [
        "deploy 10.0.0.4 --keep-app\n",
        "flotilla remove 10.0.0.3\n",
        "deploy 10.0.0.1 10.0.0.2 --keep-app\n",
    ];
    assert!(steps.map(|step| printed.find(step).unwrap()).is_sorted(), "{printed}");
    assert!(!printed.contains("for N in") && !printed.contains("app/"), "{printed}");

    assert!(!project.init(&["--nodes=10.0.0.4,10.0.0.2,10.0.0.1"]).contains("have changed"));
    let printed = project.init(&["--nodes=10.0.0.1,10.0.0.2,10.0.0.4,10.0.0.5,10.0.0.6"]);
    assert_has(&printed, "5 voters");
    assert!(!printed.contains("flotilla remove"), "{printed}");
    assert_has(&project.init(&["--nodes=10.0.1.1,10.0.1.2,10.0.1.3"]), "a new, empty cluster");
}

#[test]
fn line_ends_of_windows_are_repaired_and_count_as_no_edit() {
    let project = Project::new();
    project.init(&CLUSTER);
    let before = project.files();
    project.write("install", &before["install"].replace('\n', "\r\n"));
    project.init(&[]);
    assert_eq!(project.files(), before);
}

#[test]
fn only_a_new_balancer_file_gets_the_header_for_retries() {
    let project = Project::new();
    project.init(&CLUSTER);
    project.init(&[]);
    let new = project.read("haproxy.cfg");
    assert_has(&new, "set-header Flotilla-Retry");
    let is_old =
        |line: &&str| !line.contains("Flotilla-Retry") && !line.contains("worker restarts");
    let old: String = new.split_inclusive('\n').filter(is_old).collect();
    project.write("haproxy.cfg", &old);
    project.init(&[]);
    assert_eq!(project.read("haproxy.cfg"), old);
    assert!(!project.files().contains_key("haproxy.cfg.new"));
}

#[test]
fn workers_of_an_old_folder_prefer_their_own_node_only_on_request() {
    let project = Project::new();
    project.init(&CLUSTER);
    let variables_after_install = || {
        let install = project.read("install");
        let choice = install.lines().find(|line| line.starts_with("prefers_own_node=")).unwrap();
        let functions = project.read("releases.sh").replace("/etc/flotilla/", "flotilla/");
        let call = "host_of() { echo $1; }; address=10.0.0.1; prefer_own_node";
        project.write("compatibility.env", "FLOTILLA_PREFERRED_NODE=stale\n");
        let mut shell = Command::new("bash");
        shell.arg("-euc").arg([choice, &functions, call].join("\n"));
        stdout(shell.current_dir(project.0.path()).output().unwrap());
        project.read("compatibility.env")
    };
    assert_eq!(variables_after_install(), "FLOTILLA_PREFERRED_NODE=10.0.0.1:6001\n");

    project.write("install", "# The script of a release.\n");
    project.init(&[]);
    let dir = project.0.path().join("flotilla");
    fs::rename(dir.join("install.new"), dir.join("install")).unwrap();
    project.init(&[]);
    assert_eq!(variables_after_install(), "");

    let chosen = project.read("install").replace("own_node='false'", "own_node='true'");
    project.write("install", &chosen);
    project.init(&[]);
    assert!(!project.init(&["--nodes=10.0.0.1,10.0.0.2,10.0.0.4"]).contains(".new"));
    assert_eq!(variables_after_install(), "FLOTILLA_PREFERRED_NODE=10.0.0.1:6001\n");

    // The value is no command.
    project.write("install", &chosen.replace("own_node='true'", "own_node='echo'"));
    assert_eq!(variables_after_install(), "");
}

#[test]
fn app_on_selects_one_machine_until_a_run_with_all() {
    let (project, reference) = (Project::new(), Project::new());
    reference.init(&CLUSTER);
    let printed = project.init(&[&MACHINES[..], &["--app-on=10.0.0.2"]].concat());
    assert_has(&printed, "has no failover");
    assert_has(&printed, "for N in 10.0.0.2 10.0.0.1 10.0.0.3;");
    assert_has(&project.init(&[]), "Changed no file");
    assert_has(&project.node_settings(), "gateway.one_process = true");
    let balancer = project.read("haproxy.cfg");
    let pages = Vec::from_iter(balancer.lines().filter(|line| line.contains(":3000")));
    assert_eq!(pages, ["  server 10.0.0.2 10.0.0.2:3000"]);

    assert_has(&project.init(&["--app-on=all"]), "deploy --force");
    for name in ["cluster.toml", "haproxy.cfg", "flotilla-app.service", "install", "deploy"] {
        assert_eq!(project.read(name), reference.read(name));
    }
}

#[test]
fn app_on_refuses_what_would_lose_the_application() {
    let project = Project::new();
    let refusal = |flags: &[&str]| project.refusal(flags);
    assert_has(&refusal(&["--app-on=10.0.0.1"]), "needs --nodes");
    project.init(&[&MACHINES[..], &["--app-on=10.0.0.3"]].concat());
    let before = project.files();
    assert_has(&refusal(&["--app-on=10.0.0.4"]), "one of 10.0.0.1, 10.0.0.2, 10.0.0.3");
    assert_has(&refusal(&["--app-on=10.0.0.1,10.0.0.2"]), "one IP address");
    assert_has(&refusal(&["--app-on=10.0.0.1", "--backend=http"]), "is for workers");
    assert_has(&refusal(&["--nodes=10.0.0.1,10.0.0.2,10.0.0.4"]), "add --app-on");
    assert_has(&refusal(&["--shared-state"]), "--app-on all");
    assert_eq!(project.files(), before);

    let both = ["--nodes=10.0.0.1,10.0.0.2,10.0.0.4", "--app-on=10.0.0.4"];
    assert_has(&project.init(&both), "one change at a time");

    project.write("install", &(project.read("install") + "# mine\n"));
    assert_has(&refusal(&["--app-on=10.0.0.1"]), "do not deploy yet");
    assert_has(&refusal(&[]), "do not deploy yet");
    project.write("install", &(project.read("install.new") + "# mine\n"));
    project.init(&[]);
}

#[test]
fn shared_state_says_how_a_standby_takes_over() {
    let project = Project::new();
    assert_has(&project.init(&["--shared-state"]), "restarts to load the current data");
    let printed = project.init(&[&MACHINES[..], &["--app-on=10.0.0.1"]].concat());
    assert_has(&printed, "remove `placement`");
    assert!(!project.read("haproxy.cfg").contains("standby"));
}

#[test]
fn only_a_new_folder_for_workers_must_say_how_the_application_runs() {
    let project = Project::new();
    project.init(&[]);
    let before = project.files();
    for flag in ["--app-on all ", "--app-on ADDRESS ", "--shared-state "] {
        assert_has(&project.refusal(&MACHINES), flag);
    }
    assert_eq!(project.files(), before);
    project.init(&[&MACHINES[..], &["--backend=rust"]].concat());
    assert_has(&project.refusal(&["--backend=python"]), "say how your application runs");
    project.init(&["--backend=python", "--app-on=all"]);
    project.init(&[&MACHINES[..], &["--backend=node"]].concat());
}

#[test]
fn folders_of_the_application_are_bound_until_a_flag_empties_them() {
    let project = Project::new();
    project.init(&CLUSTER);
    assert_has(&project.refusal(&["--data=db"]), "--data needs --app-on ADDRESS");
    project.init(&["--scratch=./logs/"]);
    project.init(&["--app-on=10.0.0.1", r"--data=db, public\my uploads"]);
    assert_has(&project.init(&[]), "Changed no file");
    for line in [
        "BindPaths=/var/lib/flotilla-app/logs:/opt/flotilla/current/app/logs\n",
        ":\"/opt/flotilla/current/app/public/my uploads\"\n",
    ] {
        assert_has(&project.read("folders.conf"), line);
    }
    assert_has(&project.read("folders.sh"), "data_folders=(db 'public/my uploads')\n");

    project.write("app/kuma.db", "");
    let before = project.files();
    for (flag, message) in [
        ("--data=.", "use a relative path"),
        ("--data=db/../..", "use a relative path"),
        ("--data=/srv/db", "use a relative path"),
        ("--data=$HOME", "has the character"),
        ("--data=kuma.db", "is a file"),
        ("--scratch=db/cache", "overlap"),
        ("--app-on=all", "--data needs --app-on ADDRESS"),
    ] {
        assert_has(&project.refusal(&[flag]), message);
    }
    assert_eq!(project.files(), before);
    project.init(&["--data=", "--scratch="]);
    assert!(!project.read("folders.conf").contains("BindPaths"));
}

#[test]
fn pages_avoid_standbys() {
    let project = Project::new();
    project.init(&["--shared-state"]);
    project.init(&MACHINES);
    assert_has(&project.read("haproxy.cfg"), "GET /socket.io/active\n");
}

#[test]
fn pages_trust_the_balancers() {
    let project = Project::new();
    project.init(&["--backend", "python"]);
    project.init(&CLUSTER);
    assert_has(&project.read("flotilla-app.service"), "\nEnvironment=FORWARDED_ALLOW_IPS=");
    assert_has(&project.read("haproxy.cfg"), "del-header SCRIPT_NAME");
}

#[test]
fn balancer_closes_clients_of_silent_nodes_and_deletes_headers() {
    let project = Project::new();
    project.init(&["--backend", "python"]);
    project.init(&CLUSTER);
    let parts = ["shutdown-sessions", "L7OKC", "inter 2s", "Forwarded-Ssl", "Forwarded-Protocol"];
    for part in parts {
        assert_has(&project.read("haproxy.cfg"), part);
    }
    assert_has(&project.read("haproxy.cfg"), "timeout http-keep-alive 75s");
}

#[test]
fn overridden_secret_gets_a_notice_with_both_places_and_no_value() {
    let project = Project::new();
    project.init(&CLUSTER);
    let secret = "5d1c".repeat(16);
    project.write("token", &secret);
    for (line, variable, value) in [
        (&*format!("token = '{secret}'"), "FLOTILLA_ADMIN__TOKEN", &*secret),
        (&format!("token = '{secret}'"), "FLOTILLA_ADMIN__TOKEN_FILE", "flotilla/token"),
        ("token_file = 'flotilla/token'", "FLOTILLA_ADMIN__TOKEN", &secret),
    ] {
        project.write("settings.toml", &format!("[admin]\n{line}\n"));
        let mut check = project.flotilla();
        check.args(["--check-config", "--config=flotilla/settings.toml"]);
        assert_eq!(check.output().unwrap().stderr, b"");
        let checked = check.env(variable, value).output().unwrap();
        for output in [&checked, &project.flotilla().arg("init").output().unwrap()] {
            let notice = String::from_utf8_lossy(&output.stderr);
            assert_has(&notice, "notice: flotilla/settings.toml:2: admin.token: has no effect");
            assert_has(&notice, "FLOTILLA_ADMIN__TOKEN");
            assert!(!notice.contains(&secret), "{notice}");
        }
        assert_eq!(stdout(checked), "the settings are right\n");
    }
}

#[test]
fn deploy_rejects_values_that_systemd_would_change_before_it_contacts_a_machine() {
    let project = Project::new();
    project.init(&CLUSTER);
    let check = |script: &[&str], variables: &str| {
        project.write("app.env", &format!("# A comment\nFIRST=1\n{variables}\n"));
        let mut command = Command::new("bash");
        // Without `copy`, the script cannot reach a machine.
        project.write("copy", "exit 1");
        let output = command.args(script).current_dir(project.0.path().join("flotilla")).output();
        let output = output.unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    for (line, advice) in [
        (r"KEY=hidden\nhidden", r"single quotes: KEY='one\two'"),
        (r#"KEY="\\hidden""#, "single quotes: KEY="),
        ("KEY=\"hidden\n\\$hidden\"", "single quotes: KEY="),
        (r#"KEY="hidden" hidden"#, "single quotes: KEY="),
        ("KEY=hidden # text", "on its own line"),
        ("KEY='hidden' # text", "on its own line"),
        ("KEY='hidden\nOTHER=1", "quote is not closed"),
        ("export KEY=hidden", "Remove 'export'"),
        ("\u{feff}KEY=hidden", "byte order mark"),
    ] {
        let (passes, error) = check(&["deploy"], line);
        assert!(
            !passes && error.starts_with("app.env:3: ") && !error.contains("hidden"),
            "{error}"
        );
        assert_has(&error, advice);
        assert_has(&error, "No machine was changed");
    }
    let unchanged = [
        r"A='one\ntwo # three'",
        "A='one\nexport B=\\two'",
        r#"A="one\two \"three\"""#,
        r#"A="it's \\ one""#,
        r#"A={"b": "c"}"#,
        "A=#fff\r",
    ];
    let checked = check(&["check-variables.sh", "app.env", "secrets.env"], &unchanged.join("\n"));
    assert_eq!(checked, (true, String::new()));
}
