//! How `corelog` and `corelog-bench` find each other.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use corelog_harness::broker::binary;
use corelog_harness::scratch::Scratch;

const REMEDY: &str = "cargo build --release -p corelog-bench";

/// Prints its own path, the path of `corelog` and its arguments, and exits with 42.
const SCRIPT: &str = "#!/bin/sh\necho \"$0|$CORELOG_BIN|$*\"\nexit 42\n";

/// A directory with one of the two programs in `own`, and an empty `path`, which is the whole `PATH`.
struct Installation {
    _scratch: Scratch,
    program: PathBuf,
    own: PathBuf,
    path: PathBuf,
}

impl Installation {
    fn of(name: &str) -> Self {
        let scratch = Scratch::new("bench-program").unwrap();
        let root = scratch.path().canonicalize().unwrap();
        let [own, path] = ["own", "path"].map(|directory| root.join(directory));
        fs::create_dir(&own).unwrap();
        fs::create_dir(&path).unwrap();
        let program = own.join(name);
        // A symbolic link would be resolved, and a hard link cannot cross file systems.
        if fs::hard_link(built(name), &program).is_err() {
            install(&built(name), &program);
        }
        Self {
            _scratch: scratch,
            program,
            own,
            path,
        }
    }

    fn run(&self, arguments: &str) -> Output {
        let mut command = Command::new(&self.program);
        command.args(arguments.split(' ')).current_dir(&self.own);
        command
            .env_clear()
            .env("PATH", &self.path)
            .output()
            .unwrap()
    }
}

fn built(name: &str) -> PathBuf {
    binary()
        .unwrap()
        .canonicalize()
        .unwrap()
        .with_file_name(name)
}

/// Copies in another process. A child of another test could inherit a descriptor that is open for writing, and
/// running the copy would fail with ETXTBSY.
fn install(source: &Path, target: &Path) {
    let status = Command::new("install").args([source, target]).status();
    assert!(status.unwrap().success());
}

fn install_script(program: &Path, text: &str) {
    let source = program.with_extension("sh");
    fs::write(&source, text).unwrap();
    install(&source, program);
}

fn text(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).unwrap()
}

#[test]
fn program_beside_corelog_is_preferred_to_the_one_in_path() {
    let corelog = Installation::of("corelog");
    for directory in [&corelog.path, &corelog.own] {
        let script = directory.join("corelog-bench");
        install_script(&script, SCRIPT);
        for arguments in [
            "--json bench publish --help",
            "tune disk --duration 1s",
            "help tune plan",
        ] {
            let output = corelog.run(arguments);
            assert_eq!(output.status.code(), Some(42), "{output:?}");
            let expected = format!(
                "{}|{}|{arguments}\n",
                script.display(),
                corelog.program.display()
            );
            assert_eq!(text(&output.stdout), expected);
        }
    }
}

#[test]
fn missing_program_is_reported_with_the_remedy() {
    let corelog = Installation::of("corelog");
    fs::write(corelog.own.join("corelog-bench"), "not executable").unwrap();
    for arguments in ["bench run steady", "tune calibrate"] {
        let output = corelog.run(arguments);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(text(&output.stderr).contains(REMEDY), "{output:?}");
    }
    let error: serde_json::Value =
        serde_json::from_slice(&corelog.run("bench faults --json").stderr).unwrap();
    assert!(error["error"].as_str().unwrap().contains(REMEDY));

    for arguments in ["tune probe", "tune apply --undo --root .", "tune --help"] {
        let output = corelog.run(arguments);
        assert!(output.status.success(), "{arguments}: {output:?}");
    }
    let completion = corelog.run("completion fish");
    assert!(completion.status.success(), "{completion:?}");
    assert!(text(&completion.stdout).contains("calibrate"));
    assert!(text(&completion.stderr).contains(REMEDY));
}

#[test]
fn help_completions_and_manual_pages_cover_both_programs() {
    let corelog = Installation::of("corelog");
    symlink(built("corelog-bench"), corelog.path.join("corelog-bench")).unwrap();
    let help = corelog.run("bench publish --help");
    assert!(
        text(&help.stdout).contains("Usage: corelog bench publish"),
        "{help:?}"
    );
    for shell in ["bash", "zsh", "fish"] {
        let completion = corelog.run(&format!("completion {shell}"));
        assert_eq!(text(&completion.stderr), "");
        for flag in ["broker-pid", "keep-settings", "broker-user"] {
            assert!(text(&completion.stdout).contains(flag), "{shell}: {flag}");
        }
    }
    assert!(corelog.run("man pages").status.success());
    for (command, flag) in [
        ("bench-faults", "soak"),
        ("tune-calibrate", "quick"),
        ("tune-apply", "undo"),
    ] {
        let page = fs::read_to_string(corelog.own.join(format!("pages/corelog-{command}.1")));
        assert!(page.unwrap().contains(flag), "{command}");
    }
}

#[test]
fn program_that_is_run_directly_finds_corelog_for_its_brokers() {
    const ARGUMENTS: &str = "bench run steady --data-dir .";
    let bench = Installation::of("corelog-bench");
    let missing = bench.run(ARGUMENTS);
    assert!(text(&missing.stderr).contains("CORELOG_BIN"), "{missing:?}");
    for directory in [&bench.path, &bench.own] {
        let script = directory.join("corelog");
        install_script(&script, "#!/bin/sh\necho \"$1\" >\"$0.started\"\nexit 1\n");
        assert!(!bench.run(ARGUMENTS).status.success());
        assert!(script.with_extension("started").exists());
    }
}
