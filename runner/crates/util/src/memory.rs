//! The memory of this machine, and the limits that a container or a service has on it (cgroups).

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

const FALLBACK_TOTAL_BYTES: u64 = 1 << 30;

/// The memory limit of a cgroup that this process is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CgroupMemoryLimit {
    /// The limit, in bytes.
    pub bytes: u64,
    /// The part of it that no process uses now. Cached files count as free, because the kernel can drop them.
    pub free_bytes: u64,
}

/// The smaller one of the machine's memory and the limits of cgroups, or 1 GiB if none can be read.
pub fn total_bytes() -> u64 {
    let machine = read_to_string("/proc/meminfo")
        .ok()
        .and_then(|text| meminfo_total(&text));
    let limits = own_limit_files()
        .into_iter()
        .filter_map(|file| read_limit(&file));

    machine
        .into_iter()
        .chain(limits)
        .min()
        .unwrap_or(FALLBACK_TOTAL_BYTES)
}

/// The limit that leaves the least memory free now.
pub fn tightest_limit() -> Option<CgroupMemoryLimit> {
    let limits = own_limit_files().into_iter().filter_map(|file| {
        let bytes = read_limit(&file)?;
        let stat = read_to_string(file.with_file_name("memory.stat")).unwrap_or_default();
        Some(CgroupMemoryLimit {
            bytes,
            free_bytes: bytes.saturating_sub(used_bytes(&stat)),
        })
    });
    limits.min_by_key(|limit| limit.free_bytes)
}

fn read_limit(file: &Path) -> Option<u64> {
    let bytes: u64 = read_to_string(file).ok()?.trim().parse().ok()?;
    (bytes > 0).then_some(bytes)
}

/// The memory in a `memory.stat` that the kernel can't drop.
fn used_bytes(stat: &str) -> u64 {
    let value = |key: &str| {
        stat.lines()
            .find_map(|line| line.strip_prefix(key)?.parse::<u64>().ok())
    };
    let v1_or_v2 = |v1_key, v2_key| value(v1_key).or_else(|| value(v2_key)).unwrap_or(0);

    v1_or_v2("total_rss ", "anon ") + v1_or_v2("total_shmem ", "shmem ")
}

fn meminfo_total(text: &str) -> Option<u64> {
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1_024)
}

fn own_limit_files() -> Vec<PathBuf> {
    limit_files(&read_to_string("/proc/self/cgroup").unwrap_or_default())
}

/// The files that may have a memory limit for this process: in its cgroup and all above it, for cgroup versions 1 and
/// 2. In a container the root of the mount is its own cgroup.
fn limit_files(proc_self_cgroup: &str) -> Vec<PathBuf> {
    let mut files = vec![
        PathBuf::from("/sys/fs/cgroup/memory.max"),
        PathBuf::from("/sys/fs/cgroup/memory/memory.limit_in_bytes"),
    ];

    for line in proc_self_cgroup.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else {
            continue;
        };
        let (root, file) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            "memory" => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
            _ => continue,
        };

        let path = Path::new(path.trim_start_matches('/'));
        // A path outside this container starts with `..`: only the root is visible.
        if path.starts_with("..") {
            continue;
        }
        for cgroup in path.ancestors() {
            if !cgroup.as_os_str().is_empty() {
                files.push(Path::new(root).join(cgroup).join(file));
            }
        }
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_in_bytes() {
        assert_eq!(
            meminfo_total("MemTotal:       16 kB\nMemFree: 1 kB\n"),
            Some(16_384)
        );
        assert_eq!(meminfo_total("nothing"), None);
        assert!(total_bytes() > 0);
    }

    #[test]
    fn every_cgroup_above_the_process_counts() {
        let files = limit_files("0::/system.slice/hourhand.service\n");
        assert!(files.contains(&PathBuf::from(
            "/sys/fs/cgroup/system.slice/hourhand.service/memory.max"
        )));
        assert!(files.contains(&PathBuf::from("/sys/fs/cgroup/system.slice/memory.max")));
        assert_eq!(limit_files("0::/../../other\n").len(), 2);
        assert!(limit_files("9:memory:/a\n").contains(&PathBuf::from(
            "/sys/fs/cgroup/memory/a/memory.limit_in_bytes"
        )));
    }

    #[test]
    fn cached_files_are_not_used_memory() {
        assert_eq!(
            used_bytes("anon 100\nfile 5000\nshmem 20\nanon_thp 7\nshmem_thp 3\n"),
            120
        );
        assert_eq!(
            used_bytes(
                "cache 5000\nrss 1\nshmem 2\ntotal_rss 100\ntotal_rss_huge 7\ntotal_shmem 20\n"
            ),
            120
        );
    }
}
