//! The scenarios that are built in, each for some seconds: whatever happens to brokers meanwhile, every group reads what was
//! acknowledged, once, in order and unchanged. And what a run leaves behind: nothing.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use corelog_tests::broker::binary;
use serde_json::Value;

/// How long something may take that happens at once on an idle machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// A folder on the disk that the program was built on. One for temporary files may be in memory, which is refused.
struct Folder(PathBuf);

impl Folder {
    fn new(purpose: &str) -> Self {
        let name = format!("scenarios-{purpose}-{}", std::process::id());
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
        fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    fn is_empty(&self) -> bool {
        fs::read_dir(&self.0).unwrap().next().is_none()
    }

    /// A file below whose path ends so.
    fn find(&self, ending: &str) -> Option<PathBuf> {
        let mut folders = vec![self.0.clone()];
        while let Some(folder) = folders.pop() {
            // What is made and removed meanwhile is no fault.
            for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
                let path = entry.path();
                if path.to_string_lossy().ends_with(ending) {
                    return Some(path);
                }
                if path.is_dir() {
                    folders.push(path);
                }
            }
        }
        None
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn bench_run(words: &str, folder: &Folder) -> Command {
    let mut command = Command::new(binary().unwrap());
    command
        .args(["bench", "run"])
        .args(words.split_whitespace())
        .arg("--data-dir")
        .arg(&folder.0)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

fn told(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Runs a scenario with its times multiplied, at this steady rate. The answer is what it kept.
fn run(name: &str, scale_time: f64, records_per_s: u32) -> Value {
    let folder = Folder::new(&Path::new(name).file_stem().unwrap().to_string_lossy());
    let kept = folder.0.with_extension("json");
    let words = format!("{name} --scale-time {scale_time} --steady-rate {records_per_s} --json");
    let begun = Instant::now();
    let output = bench_run(&words, &folder)
        .arg("--save")
        .arg(&kept)
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success(),
        "{name}: {}{printed}",
        told(&output)
    );
    assert!(folder.is_empty(), "{name} left data behind");
    let result: Value = serde_json::from_slice(&fs::read(&kept).unwrap()).unwrap();
    fs::remove_file(&kept).unwrap();
    assert_eq!(result, serde_json::from_str::<Value>(&printed).unwrap());
    println!("{name}: {:.1} s", begun.elapsed().as_secs_f64());

    assert_eq!(result["faults"], Value::Array(Vec::new()), "{printed}");
    let acknowledged = result["acknowledged"].as_u64().unwrap();
    assert!(acknowledged > 0);
    for group in result["groups"].as_array().unwrap() {
        // One whose acknowledgement was lost may have been stored all the same.
        assert!(
            group["records"].as_u64().unwrap() + group["expired"].as_u64().unwrap() >= acknowledged,
            "{group}"
        );
    }
    result
}

fn events(result: &Value) -> usize {
    result["events"].as_array().unwrap().len()
}

fn phase<'a>(result: &'a Value, name: &str) -> &'a Value {
    let mut phases = result["phases"].as_array().unwrap().iter();
    phases.find(|phase| phase["name"] == name).unwrap()
}

#[test]
#[ignore = "needs the built program: ./test --only scenarios"]
fn a_load_that_is_even_hot_or_from_many_is_read_as_it_was_acknowledged() {
    // `many-partitions` is not run here: its topic alone takes longer to make than these runs.
    let listed = Command::new(binary().unwrap())
        .args(["bench", "run", "--list", "--json"])
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&listed.stdout).lines().count(), 9);
    run("steady", 0.01, 2_000);
    run("hot-key", 0.02, 2_000);
    let many = run("many-producers", 0.02, 2_000);
    assert_eq!(many["phases"].as_array().unwrap().len(), 3);
}

#[test]
#[ignore = "needs the built program: ./test --only scenarios"]
fn readers_fall_behind_and_catch_up_again() {
    let peak = run("triple-peak", 0.002, 2_000);
    let behind = |result: &Value, phase_name: &str, group: &str| {
        let reading = &phase(result, phase_name)["groups"][group];
        reading["backlog_at_end"].as_u64().unwrap()
    };
    assert!(behind(&peak, "peak", "orders") > behind(&peak, "drain", "orders"));

    let slow = run("slow-consumer", 0.02, 500);
    assert!(behind(&slow, "behind", "slow") > behind(&slow, "drain", "slow"));
    assert!(behind(&slow, "behind", "slow") > behind(&slow, "behind", "fast"));
}

#[test]
#[ignore = "needs the built program: ./test --only scenarios"]
fn a_dead_broker_and_a_slow_disk_lose_nothing() {
    assert_eq!(events(&run("dead-broker", 0.05, 2_000)), 2);
    assert_eq!(events(&run("slow-disk", 0.03, 2_000)), 2);
}

#[test]
#[ignore = "needs the built program: ./test --only scenarios"]
fn what_is_past_its_retention_goes_while_the_load_goes_on() {
    let result = run("past-retention", 0.004, 2_000);
    assert!(result["removed_by_retention"].as_u64().unwrap() > 0);
}

#[test]
#[ignore = "needs the built program: ./test --only scenarios"]
fn records_that_expire_before_a_slow_group_reads_them_are_not_reported_as_lost() {
    let folder = Folder::new("file");
    let path = folder.0.join("expiring.toml");
    let scenario = include_str!("../../benches/scenarios/past-retention.toml");
    fs::write(&path, format!("{scenario}read = {{ orders = 0.00001 }}\n")).unwrap();
    let result = run(&path.to_string_lossy(), 0.003, 500);
    println!("expired: {}", result["groups"][0]["expired"]);
}

#[test]
#[ignore = "needs the built program: ./test --only scenarios"]
fn a_run_that_is_interrupted_leaves_no_broker_and_no_data() {
    // While the brokers start, and in the midst of the load.
    let moments: [fn(&Folder) -> bool; 2] = [has_brokers, has_topic];
    for is_time in moments {
        let folder = Folder::new("interrupted");
        let mut running = bench_run("steady --steady-rate 1000", &folder)
            .spawn()
            .unwrap();
        let until = Instant::now() + PATIENCE;
        while !is_time(&folder) {
            assert!(Instant::now() < until && running.try_wait().unwrap().is_none());
            std::thread::sleep(Duration::from_millis(20));
        }
        interrupt(&mut running, until);
        assert!(folder.is_empty(), "data is left");
        assert_eq!(processes_with(&folder.0), 0, "a broker runs on");
    }
}

/// Whether the last broker was started.
fn has_brokers(folder: &Folder) -> bool {
    folder.find("zone-c.log").is_some()
}

/// Whether the first broker below a folder knows the scenario's topic.
fn has_topic(folder: &Folder) -> bool {
    let kept = folder
        .find("zones.json")
        .and_then(|path| fs::read(path).ok());
    let ports: Value = serde_json::from_slice(&kept.unwrap_or_default()).unwrap_or_default();
    let listed = Command::new(binary().unwrap())
        .args(["topic", "list", "--bootstrap"])
        .arg(format!("127.0.0.1:{}", ports[0]["kafka"]))
        .output()
        .unwrap();
    String::from_utf8_lossy(&listed.stdout).contains("scenario-")
}

fn interrupt(running: &mut Child, until: Instant) {
    let id = running.id().to_string();
    let sent = Command::new("kill").args(["-INT", &id]).status().unwrap();
    assert!(sent.success());
    while running.try_wait().unwrap().is_none() {
        if Instant::now() > until {
            running.kill().unwrap();
            panic!("the signal did not end it");
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// How many processes have this folder in their arguments.
fn processes_with(folder: &Path) -> usize {
    let folder = folder.to_string_lossy();
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let arguments = processes.filter_map(|one| fs::read(one.path().join("cmdline")).ok());
    arguments
        .filter(|arguments| String::from_utf8_lossy(arguments).contains(&*folder))
        .count()
}

#[test]
#[ignore = "needs the built program: ./test --only scenarios"]
fn a_file_that_cannot_be_run_says_what_to_change() {
    let folder = Folder::new("refused");
    let print = bench_run("steady --print", &folder).output().unwrap();
    let file = String::from_utf8(print.stdout).unwrap();
    let path = folder.0.join("own.toml");
    for (from, to, told_of) in [
        ("partitions = 12", "partitions = 0", "topic.partitions"),
        (
            "publish = 1.0",
            "publish = 1.0\nread = { nobody = 1.0 }",
            "nobody",
        ),
        ("seconds = 300", "minutes = 5", "minutes"),
    ] {
        let changed = file.replace(from, to);
        assert_ne!(changed, file, "{from}");
        fs::write(&path, changed).unwrap();
        let refused = bench_run(&path.to_string_lossy(), &folder)
            .output()
            .unwrap();
        assert_eq!(refused.status.code(), Some(2), "{}", told(&refused));
        assert!(told(&refused).contains(told_of), "{}", told(&refused));
    }
}
