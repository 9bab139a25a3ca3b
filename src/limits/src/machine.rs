//! The memory of the machine, and the default limits that follow it.

use std::path::Path;

use procfs::process::Process;
use procfs::{Current, Meminfo, ProcessCGroup};

use super::resource::Resource;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
/// The memory above which the defaults grow no further. The time to find the largest holder, and
/// the rate at which an attacker can guess passwords, grow with the number of connections.
const MEMORY_BYTES_MAX: u64 = 32 << 30;

/// Returns the default limit on a machine with `memory_bytes`, or `None` if the default does not
/// follow the machine. Limits of replicated state never do, because any node can become the leader.
pub fn default_limit(resource: Resource, memory_bytes: u64) -> Option<u64> {
    let (bytes_per_unit, least) = match resource {
        Resource::Connections => (384 * KIB, 2_500),
        Resource::Buffers => (16, 96 * MIB),
        Resource::QueuedReads => (256 * KIB, 10_000),
        Resource::LongPolls => (32, 128 * MIB),
        Resource::Registrations => (12, 64 * MIB),
        _ => return None,
    };
    Some((memory_bytes.min(MEMORY_BYTES_MAX) / bytes_per_unit).max(least))
}

/// Returns the physical memory or the limit of this process's cgroups, whichever is lower, or
/// `None` if `/proc` cannot be read. Blocks.
pub fn machine_memory_bytes() -> Option<u64> {
    let physical = Meminfo::current().ok()?.mem_total;
    let cgroups = Process::myself().and_then(|process| process.cgroups());
    let cgroups = cgroups.map(|cgroups| cgroups.0).unwrap_or_default();
    let root = Path::new("/sys/fs/cgroup");
    let limits = cgroups
        .iter()
        .filter_map(|cgroup| memory_limit(root, cgroup));
    Some(limits.fold(physical, u64::min))
}

/// Returns the lowest memory limit of a cgroup and its ancestors, which are mounted below `root`.
///
/// A container without a cgroup namespace sees the host's path, but has its own cgroup mounted as
/// the root. That path does not exist, and its last ancestor has the limit.
fn memory_limit(root: &Path, cgroup: &ProcessCGroup) -> Option<u64> {
    let (mount, files) = if cgroup.hierarchy == 0 {
        (root.to_path_buf(), vec!["memory.max", "memory.high"])
    } else if cgroup.controllers.iter().any(|name| name == "memory") {
        (root.join("memory"), vec!["memory.limit_in_bytes"])
    } else {
        return None;
    };
    let own = Path::new(cgroup.pathname.trim_start_matches('/'));
    own.ancestors()
        .flat_map(|dir| files.iter().map(move |file| dir.join(file)))
        .filter_map(|path| std::fs::read_to_string(mount.join(path)).ok())
        .filter_map(|text| text.trim().parse::<u64>().ok())
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_a_cgroup_and_its_ancestors_applies() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("pod/memory.max", "500\n"),
            ("pod/free/memory.max", "max\n"),
            ("pod/throttled/memory.high", "400\n"),
            ("unit/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "300\n"),
            ("memory/unit/memory.limit_in_bytes", "200\n"),
        ] {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        for (hierarchy, controller, path, expected) in [
            (0, "", "/pod/free", Some(500)),
            (0, "", "/pod/throttled", Some(400)),
            (0, "", "/unit", None),
            (4, "memory", "/", Some(300)),
            (4, "memory", "/unit", Some(200)),
            (4, "memory", "/docker/unmounted", Some(300)),
            (1, "cpu", "/unit", None),
        ] {
            let cgroup = ProcessCGroup {
                hierarchy,
                controllers: vec![controller.to_string()],
                pathname: path.to_string(),
            };
            assert_eq!(memory_limit(root.path(), &cgroup), expected, "{path}");
        }
    }
}
