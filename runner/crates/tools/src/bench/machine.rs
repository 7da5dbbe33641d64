//! Reads details of the machine and the build, and the resource use of a process.

use std::fs;

use hourhand_sandbox::{self as sandbox, Sandbox, SandboxConfig};
use serde::Serialize;

/// The machine and the build, as shown in the report.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct MachineOut {
    cores: usize,
    cpu: Option<String>,
    memory_bytes: Option<u64>,
    kernel: Option<String>,
    hourhand: &'static str,
    /// `release` or `debug`. Figures of a debug build are not representative.
    pub(super) build: &'static str,
    /// Whether the sandbox uses its instance pool; `null` if no sandbox can be created.
    sandbox_pool: Option<bool>,
    /// Whether the kernel supports `PAGEMAP_SCAN`, which reports the pages that a guest has touched.
    pagemap_scan: bool,
}

impl MachineOut {
    pub(super) fn read(concurrency: u32) -> Self {
        let text = |path: &str| fs::read_to_string(path).ok();
        let config = SandboxConfig {
            concurrency,
            ..SandboxConfig::default()
        };
        let field = |path: &str, name: &str| {
            let all = text(path)?;
            let line = all.lines().find_map(|line| line.strip_prefix(name))?;
            Some(line.trim_start_matches([':', ' ', '\t']).trim().to_owned())
        };
        Self {
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            cpu: field("/proc/cpuinfo", "model name"),
            memory_bytes: field("/proc/meminfo", "MemTotal").as_deref().and_then(kib),
            kernel: text("/proc/sys/kernel/osrelease").map(|release| release.trim().to_owned()),
            hourhand: env!("CARGO_PKG_VERSION"),
            build: if cfg!(debug_assertions) {
                "debug"
            } else {
                "release"
            },
            sandbox_pool: Sandbox::new(config).ok().map(|sandbox| sandbox.pooled()),
            pagemap_scan: sandbox::has_pagemap_scan(),
        }
    }
}

/// The resident memory of a process.
pub(super) fn resident_bytes(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    kib(status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?)
}

/// The CPU time of a process, in milliseconds.
pub(super) fn cpu_ms(pid: u32) -> Option<f64> {
    // `/proc` reports CPU time in hundredths of a second, regardless of the kernel's tick rate.
    const TICK_MS: f64 = 10.0;
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Skips the program's name, which may contain spaces and parentheses.
    let mut fields = stat.rsplit_once(") ")?.1.split(' ').skip(11);
    let ticks: [u64; 2] = [fields.next()?.parse().ok()?, fields.next()?.parse().ok()?];
    Some((ticks[0] + ticks[1]) as f64 * TICK_MS)
}

/// Converts text such as `1234 kB` to bytes.
fn kib(text: &str) -> Option<u64> {
    text.trim()
        .strip_suffix("kB")?
        .trim()
        .parse::<u64>()
        .ok()?
        .checked_mul(1_024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_tells_of_itself() {
        let machine = MachineOut::read(1);
        assert!(
            machine.cores > 0 && machine.memory_bytes > Some(1 << 20),
            "{machine:?}"
        );
        assert!(machine.kernel.is_some_and(|kernel| kernel.contains('.')));
        assert!(resident_bytes(std::process::id()) > Some(1 << 20));
        assert_eq!(resident_bytes(u32::MAX), None);
        assert!(cpu_ms(std::process::id()).is_some_and(|ms| ms < 600_000.0));
        assert_eq!(cpu_ms(u32::MAX), None);
    }
}
