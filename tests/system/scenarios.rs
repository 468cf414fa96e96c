//! Runs the built-in scenarios for a few seconds each. Despite broker faults, every group must read
//! each acknowledged record exactly once, in order and unmodified. A run must leave no processes or
//! data behind.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use corelog_harness::broker::binary;
use serde_json::Value;

/// Timeout for steps that complete immediately on an idle machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A directory on the build disk. The system's temporary directory may be on tmpfs, which
/// `bench run` rejects.
struct TestDirectory(PathBuf);

impl TestDirectory {
    fn new(purpose: &str) -> Self {
        let name = format!("scenarios-{purpose}-{}", std::process::id());
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
        fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    fn is_empty(&self) -> bool {
        fs::read_dir(&self.0).unwrap().next().is_none()
    }

    /// Searches recursively for a path that ends with `suffix`.
    fn find(&self, suffix: &str) -> Option<PathBuf> {
        let mut directories = vec![self.0.clone()];
        while let Some(directory) = directories.pop() {
            // Ignore errors, because entries are created and removed concurrently.
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                let path = entry.path();
                if path.to_string_lossy().ends_with(suffix) {
                    return Some(path);
                }
                if path.is_dir() {
                    directories.push(path);
                }
            }
        }
        None
    }
}

impl Drop for TestDirectory {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn bench_run(arguments: &str, directory: &TestDirectory) -> Command {
    let mut command = Command::new(binary().unwrap());
    command
        .args(["bench", "run"])
        .args(arguments.split_whitespace())
        .arg("--data-dir")
        .arg(&directory.0)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

fn stderr_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Runs a scenario with scaled durations at the given steady rate and returns its saved result.
fn run(name: &str, time_scale: f64, records_per_s: u32) -> Value {
    let directory = TestDirectory::new(&Path::new(name).file_stem().unwrap().to_string_lossy());
    let result_path = directory.0.with_extension("json");
    let arguments =
        format!("{name} --time-scale {time_scale} --steady-rate {records_per_s} --json");
    let started_at = Instant::now();
    let output = bench_run(&arguments, &directory)
        .arg("--save")
        .arg(&result_path)
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success(),
        "{name}: {}{printed}",
        stderr_text(&output)
    );
    assert!(directory.is_empty(), "{name} left data behind");
    let result: Value = serde_json::from_slice(&fs::read(&result_path).unwrap()).unwrap();
    fs::remove_file(&result_path).unwrap();
    assert_eq!(result, serde_json::from_str::<Value>(&printed).unwrap());
    println!("{name}: {:.1} s", started_at.elapsed().as_secs_f64());

    assert_eq!(result["violations"], Value::Array(Vec::new()), "{printed}");
    let acknowledged = result["acknowledged"].as_u64().unwrap();
    assert!(acknowledged > 0);
    for group in result["groups"].as_array().unwrap() {
        // A record may be stored even though its acknowledgment was lost.
        assert!(
            group["records"].as_u64().unwrap() + group["expired"].as_u64().unwrap() >= acknowledged,
            "{group}"
        );
    }
    result
}

fn event_count(result: &Value) -> usize {
    result["events"].as_array().unwrap().len()
}

fn phase<'a>(result: &'a Value, name: &str) -> &'a Value {
    let mut phases = result["phases"].as_array().unwrap().iter();
    phases.find(|phase| phase["name"] == name).unwrap()
}

#[test]
fn steady_hot_key_and_many_producers_deliver_acknowledged_records() {
    // `many-partitions` is skipped because creating its topic takes longer than all these runs.
    let listed = Command::new(binary().unwrap())
        .args(["bench", "run", "--list", "--json"])
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&listed.stdout).lines().count(), 10);
    run("steady", 0.01, 300);
    run("hot-key", 0.02, 300);
    // In a debug build, 400 producers can keep a slow machine busy for the whole warm-up.
    let directory = TestDirectory::new("fewer-producers");
    let mut scenario = String::from(include_str!("../../benches/scenarios/many-producers.toml"));
    if cfg!(debug_assertions) {
        scenario = scenario.replace("producers = 400", "producers = 50");
    }
    let path = directory.0.join("many-producers.toml");
    fs::write(&path, scenario).unwrap();
    let many = run(&path.to_string_lossy(), 0.02, 300);
    assert_eq!(many["phases"].as_array().unwrap().len(), 3);
}

#[test]
fn consumers_fall_behind_and_catch_up() {
    if !crate::is_long() {
        return;
    }
    // With little load and ample time to drain, the backlog shrinks on a machine of any speed.
    let directory = TestDirectory::new("drain");
    let run_until_drained = |name: &str, time_scale: f64| {
        let file = format!("{name}.toml");
        let source = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("benches/scenarios")
            .join(&file);
        let mut scenario: toml::Value =
            toml::from_str(&fs::read_to_string(source).unwrap()).unwrap();
        let mut phases = scenario["phases"].as_array_mut().unwrap().iter_mut();
        let drain = phases
            .find(|phase| phase["name"].as_str() == Some("drain"))
            .unwrap();
        drain["publish"] = 0.05.into();
        drain["seconds"] = ((120.0 / time_scale) as i64).into();
        let path = directory.0.join(file);
        fs::write(&path, toml::to_string(&scenario).unwrap()).unwrap();
        run(&path.to_string_lossy(), time_scale, 50)
    };
    let peak = run_until_drained("triple-peak", 0.01);
    let backlog = |result: &Value, phase_name: &str, group: &str| {
        let group_stats = &phase(result, phase_name)["groups"][group];
        group_stats["backlog_at_end"].as_u64().unwrap()
    };
    assert!(backlog(&peak, "peak", "orders") > backlog(&peak, "drain", "orders"));

    let slow = run_until_drained("slow-consumer", 0.05);
    assert!(backlog(&slow, "behind", "slow") > backlog(&slow, "drain", "slow"));
    assert!(backlog(&slow, "behind", "slow") > backlog(&slow, "behind", "fast"));
}

#[test]
fn dead_broker_and_slow_disk_lose_no_records() {
    assert_eq!(event_count(&run("dead-broker", 0.05, 300)), 2);
    assert_eq!(event_count(&run("slow-disk", 0.03, 300)), 2);
}

#[test]
fn retention_deletes_records_under_load() {
    let result = run("past-retention", 0.004, 2_000);
    assert!(result["removed_by_retention"].as_u64().unwrap() > 0);
}

#[test]
fn records_that_expire_before_a_slow_group_reads_them_are_not_reported_as_lost() {
    let directory = TestDirectory::new("file");
    let path = directory.0.join("expiring.toml");
    let scenario = include_str!("../../benches/scenarios/past-retention.toml");
    fs::write(&path, format!("{scenario}read = {{ orders = 0.00001 }}\n")).unwrap();
    let result = run(&path.to_string_lossy(), 0.003, 500);
    println!("expired: {}", result["groups"][0]["expired"]);
}

#[test]
fn interrupted_run_leaves_no_brokers_or_data() {
    // Interrupt once during broker startup and once under load.
    let triggers: [fn(&TestDirectory) -> bool; 2] = [has_brokers, has_topic];
    for is_triggered in triggers {
        let directory = TestDirectory::new("interrupted");
        let mut child = bench_run("steady --steady-rate 1000", &directory)
            .spawn()
            .unwrap();
        let deadline = Instant::now() + TIMEOUT;
        while !is_triggered(&directory) {
            assert!(Instant::now() < deadline && child.try_wait().unwrap().is_none());
            std::thread::sleep(Duration::from_millis(20));
        }
        interrupt(&mut child, deadline);
        assert!(directory.is_empty(), "data was left behind");
        assert_eq!(
            count_processes_using(&directory.0),
            0,
            "a broker is still running"
        );
    }
}

/// Whether the last broker was started.
fn has_brokers(directory: &TestDirectory) -> bool {
    directory.find("zone-c.log").is_some()
}

/// Whether the first broker in `directory` lists the scenario's topic.
fn has_topic(directory: &TestDirectory) -> bool {
    let json = directory
        .find("zones.json")
        .and_then(|path| fs::read(path).ok());
    let ports: Value = serde_json::from_slice(&json.unwrap_or_default()).unwrap_or_default();
    let listed = Command::new(binary().unwrap())
        .args(["topic", "list", "--bootstrap"])
        .arg(format!("127.0.0.1:{}", ports[0]["kafka"]))
        .output()
        .unwrap();
    String::from_utf8_lossy(&listed.stdout).contains("scenario-")
}

fn interrupt(child: &mut Child, deadline: Instant) {
    let id = child.id().to_string();
    let sent = Command::new("kill").args(["-INT", &id]).status().unwrap();
    assert!(sent.success());
    while child.try_wait().unwrap().is_none() {
        if Instant::now() > deadline {
            child.kill().unwrap();
            panic!("the process did not exit after SIGINT");
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Counts the processes whose arguments contain `directory`.
fn count_processes_using(directory: &Path) -> usize {
    let directory = directory.to_string_lossy();
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let arguments = processes.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
    arguments
        .filter(|arguments| String::from_utf8_lossy(arguments).contains(&*directory))
        .count()
}

#[test]
fn invalid_scenario_error_names_the_field() {
    let directory = TestDirectory::new("rejected");
    let print = bench_run("steady --print", &directory).output().unwrap();
    let file = String::from_utf8(print.stdout).unwrap();
    let path = directory.0.join("own.toml");
    for (from, to, expected) in [
        ("partitions = 12", "partitions = 0", "topic.partitions"),
        (
            "publish = 1.0",
            "publish = 1.0\nread = { undeclared = 1.0 }",
            "undeclared",
        ),
        ("seconds = 300", "minutes = 5", "minutes"),
    ] {
        let changed = file.replace(from, to);
        assert_ne!(changed, file, "{from}");
        fs::write(&path, changed).unwrap();
        let rejected = bench_run(&path.to_string_lossy(), &directory)
            .output()
            .unwrap();
        assert_eq!(
            rejected.status.code(),
            Some(2),
            "{}",
            stderr_text(&rejected)
        );
        assert!(
            stderr_text(&rejected).contains(expected),
            "{}",
            stderr_text(&rejected)
        );
    }
}
