//! Formats the probed machine properties as short lines. Missing values are shown as "unknown".

use std::fmt::Display;

use bytesize::ByteSize;
use corelog_tuning::probe::readings::format_cpu_list;
use corelog_tuning::probe::storage::{Layer, Mount};
use corelog_tuning::probe::{
    DataDirectory, DirectIo, Disk, Interface, Interrupts, Limits, Placement, Report, RingSupport,
    Storage,
};

use crate::units::counted;

const UNKNOWN: &str = "unknown";

/// Returns `(label, description)` pairs.
pub fn lines(report: &Report) -> Vec<(&'static str, String)> {
    let mut lines = vec![
        ("processors", processors(report)),
        ("placement", placement(&report.placement)),
        ("caches", caches(report)),
        ("clock rate", clock_rate(report)),
        ("memory", memory(report)),
        ("system", system(report)),
        ("io_uring", ring(&report.io_uring)),
        ("limits", limits(&report.limits)),
    ];
    for (data, storage) in report.drives() {
        lines.push(("data dir", directory(data, storage)));
        lines.extend(storage.layers.iter().map(|device| ("  on", layer(device))));
        if storage.disks.is_empty() {
            lines.push(("disk", UNKNOWN.to_owned()));
        }
        lines.extend(storage.disks.iter().map(|device| ("disk", disk(device))));
    }
    if report.interfaces.is_empty() {
        lines.push(("network", UNKNOWN.to_owned()));
    }
    let interfaces = report.interfaces.iter();
    lines.extend(interfaces.map(|device| ("network", interface(device))));
    lines
}

fn or_unknown(value: Option<impl Display>) -> String {
    value.map_or_else(|| UNKNOWN.to_owned(), |value| value.to_string())
}

fn count_or_unknown(number: Option<usize>, name: &str) -> String {
    number.map_or_else(
        || format!("{UNKNOWN} number of {name}s"),
        |number| counted(number, name),
    )
}

fn bytes(bytes: Option<u64>) -> String {
    or_unknown(bytes.map(ByteSize))
}

fn processors(report: &Report) -> String {
    let processors = &report.processors;
    let mut parts = vec![
        processors
            .model
            .clone()
            .unwrap_or_else(|| String::from("model unknown")),
        count_or_unknown(processors.online, "CPU"),
        count_or_unknown(processors.cores, "core"),
        count_or_unknown(processors.sockets, "socket"),
        count_or_unknown(
            Some(processors.numa_nodes.len()).filter(|nodes| *nodes > 0),
            "NUMA node",
        ),
    ];
    let usable = processors.usable.len();
    if usable > 0 && processors.online != Some(usable) {
        parts.push(format!("{usable} usable"));
    }
    if let Some(quota) = processors.quota_cpus {
        parts.push(format!("quota of {quota:.1} CPUs"));
    }
    if let Some(percent) = processors.steal_percent_now {
        parts.push(format!("{percent}% steal time"));
    }
    parts.join(", ")
}

fn placement(placement: &Placement) -> String {
    let uses = [
        ("cores", &placement.core_cpus),
        ("other threads", &placement.support_cpus),
        ("network interrupts", &placement.interrupt_cpus),
    ];
    let parts = uses.map(|(name, cpus)| match cpus[..] {
        [] => format!("{name} on any CPU"),
        [cpu] => format!("{name} on CPU {cpu}"),
        _ => format!("{name} on CPUs {}", format_cpu_list(cpus)),
    });
    parts.join("; ")
}

fn caches(report: &Report) -> String {
    let caches = report.processors.caches.iter().map(|cache| {
        let kind = match cache.kind.as_str() {
            "Data" => "d",
            "Instruction" => "i",
            _ => "",
        };
        let level = cache.level;
        let size = ByteSize(cache.bytes);
        format!("L{level}{kind} {} x {size}", cache.count)
    });
    let caches: Vec<String> = caches.collect();
    if caches.is_empty() {
        return UNKNOWN.to_owned();
    }
    caches.join(", ")
}

fn clock_rate(report: &Report) -> String {
    let processors = &report.processors;
    if processors.governors.is_empty() {
        return String::from(
            "governor unknown; on a virtual machine the host controls the frequency",
        );
    }
    let governors = processors.governors.join(", ");
    let driver = or_unknown(processors.frequency_driver.as_ref());
    format!("governor {governors}, driver {driver}")
}

fn memory(report: &Report) -> String {
    let memory = &report.memory;
    let mut parts = vec![
        bytes(memory.total_bytes),
        format!("{} available", bytes(memory.available_bytes)),
    ];
    if let Some(limit) = memory.limit_bytes {
        parts.push(format!("limited to {}", ByteSize(limit)));
    }
    parts.push(match memory.swap_bytes {
        Some(0) => String::from("no swap"),
        swap => format!("swap {}", bytes(swap)),
    });
    let huge_pages = or_unknown(memory.huge_pages.as_ref());
    parts.push(format!("huge pages {huge_pages}"));
    parts.join(", ")
}

fn system(report: &Report) -> String {
    let system = &report.system;
    let machine = match (&system.machine, system.is_virtual) {
        (Some(machine), Some(true)) => format!("virtual machine ({machine})"),
        (Some(machine), _) => machine.clone(),
        (None, Some(true)) => String::from("virtual machine"),
        (None, _) => String::from("machine unknown"),
    };
    let kernel = or_unknown(system.kernel.as_ref());
    let clock = or_unknown(system.clock.as_ref());
    format!("{machine}, Linux {kernel}, clock {clock}")
}

fn ring(ring: &RingSupport) -> String {
    match ring {
        RingSupport::Unavailable { reason, .. } => format!("unavailable: {reason}"),
        RingSupport::Available {
            features,
            operations,
            missing,
        } => {
            let support = if missing.is_empty() {
                "all required ones supported"
            } else {
                "some required ones missing"
            };
            format!(
                "{operations} operations, {support}; features {}",
                features.join(", ")
            )
        }
    }
}

fn limits(limits: &Limits) -> String {
    let locked = match limits.locked_memory_shortfall {
        None => "locked memory limit sufficient",
        Some(_) => "locked memory limit too low",
    };
    let Limits {
        log_files_per_core: files,
        connections_per_core: connections,
        ..
    } = limits;
    format!(
        "for {}: {locked}; {files} log files and {connections} connections per core",
        counted(limits.cores, "core")
    )
}

fn directory(directory: &DataDirectory, storage: &Storage) -> String {
    let direct = match &directory.direct_io {
        DirectIo::Unknown { reason } | DirectIo::Forbidden { reason } => {
            format!("direct I/O not tested ({reason})")
        }
        DirectIo::Unavailable { reason } => format!("no direct I/O ({reason})"),
        DirectIo::Available {
            offset_align_bytes: Some(align),
            ..
        } => format!("direct I/O with {align}-byte alignment"),
        DirectIo::Available { .. } => String::from("direct I/O, alignment unknown"),
    };
    let space = format!(
        "{} free of {}",
        bytes(directory.available_bytes),
        bytes(directory.total_bytes)
    );
    let mount = storage.mount.as_ref();
    let mount = mount.map_or_else(|| String::from("file system unknown"), format_mount);
    format!("{}, {mount}, {space}, {direct}", directory.path)
}

fn format_mount(mount: &Mount) -> String {
    let Mount {
        mount_point,
        kind,
        source,
        options,
    } = mount;
    format!(
        "{kind} on {source} mounted at {mount_point} ({})",
        options.join(",")
    )
}

fn layer(layer: &Layer) -> String {
    let detail = layer.detail.as_deref().unwrap_or_default();
    let text = format!("{}: {} {detail}", layer.name, layer.kind.name());
    text.trim_end().to_owned()
}

fn disk(disk: &Disk) -> String {
    let model = match (&disk.model, disk.is_virtio) {
        (Some(model), _) => model.clone(),
        (None, true) => String::from("virtual disk"),
        (None, false) => String::from("model unknown"),
    };
    let sectors = format!(
        "sectors of {} bytes ({} physical)",
        or_unknown(disk.logical_block_bytes),
        or_unknown(disk.physical_block_bytes)
    );
    let fua = match disk.fua {
        Some(true) => "with FUA",
        Some(false) => "without FUA",
        None => "FUA unknown",
    };
    let parts = [
        format!("{}: {model}", disk.name),
        sectors,
        format!("cache {} {fua}", or_unknown(disk.write_cache.as_ref())),
        format!("scheduler {}", or_unknown(disk.scheduler.as_ref())),
        format!(
            "{} of depth {}",
            count_or_unknown(disk.queues, "queue"),
            or_unknown(disk.requests)
        ),
        format!("NUMA node {}", or_unknown(disk.numa_node)),
        interrupts(&disk.interrupts),
    ];
    parts.join(", ")
}

fn interface(interface: &Interface) -> String {
    let speed = interface.mbit_per_s.map(|speed| format!("{speed} Mbit/s"));
    let parts = [
        format!(
            "{}: {}",
            interface.name,
            or_unknown(interface.state.as_ref())
        ),
        format!("driver {}", or_unknown(interface.driver.as_ref())),
        speed.unwrap_or_else(|| String::from("speed unknown")),
        format!("MTU {}", or_unknown(interface.mtu_bytes)),
        format!(
            "{} for receive, {} for transmit",
            counted(interface.receive_queues, "queue"),
            interface.send_queues
        ),
        format!("NUMA node {}", or_unknown(interface.numa_node)),
        interrupts(&interface.interrupts),
    ];
    parts.join(", ")
}

fn interrupts(interrupts: &Interrupts) -> String {
    /// On large machines interrupts are spread over too many CPUs to list.
    const CPUS_LISTED_MAX: usize = 4;
    let shares = interrupts.cpus.iter().take(CPUS_LISTED_MAX);
    let shares = shares.map(|share| format!("CPU {} ({}%)", share.cpu, share.percent));
    let shares: Vec<String> = shares.collect();
    match interrupts.cpus.len() {
        0 => String::from("interrupts unknown"),
        count if count > CPUS_LISTED_MAX => format!("interrupts on {count} CPUs"),
        _ => format!("interrupts on {}", shares.join(", ")),
    }
}
