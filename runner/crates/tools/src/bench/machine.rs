//! Reads details of the machine and the build, and the resource use of a process.

use std::fs;

use hourhand_sandbox::{self as sandbox, Sandbox, SandboxConfig};
use serde::Serialize;

/// The machine and the build, as shown in the report.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct MachineInfoOut {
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

impl MachineInfoOut {
    pub(super) fn read(concurrency: u32) -> Self {
        let config = SandboxConfig {
            concurrency,
            ..SandboxConfig::default()
        };
        let kernel_release = fs::read_to_string("/proc/sys/kernel/osrelease").ok();

        Self {
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            cpu: read_proc_field("/proc/cpuinfo", "model name"),
            memory_bytes: read_proc_field("/proc/meminfo", "MemTotal")
                .as_deref()
                .and_then(parse_kib_as_bytes),
            kernel: kernel_release.map(|release| release.trim().to_owned()),
            hourhand: env!("CARGO_PKG_VERSION"),
            build: if cfg!(debug_assertions) {
                "debug"
            } else {
                "release"
            },
            sandbox_pool: Sandbox::new(config).ok().map(|sandbox| sandbox.is_pooled()),
            pagemap_scan: sandbox::has_pagemap_scan(),
        }
    }
}

/// The value of the first line `name: value` in a file of `/proc`.
fn read_proc_field(path: &str, name: &str) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let after_name = text.lines().find_map(|line| line.strip_prefix(name))?;
    let value = after_name.trim_start_matches([':', ' ', '\t']).trim();
    Some(value.to_owned())
}

/// The resident memory of a process.
pub(super) fn resident_bytes(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let resident = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    parse_kib_as_bytes(resident)
}

/// The CPU time of a process, in milliseconds.
pub(super) fn cpu_ms(pid: u32) -> Option<f64> {
    // `/proc` reports CPU time in hundredths of a second, regardless of the kernel's tick rate.
    const TICK_MS: f64 = 10.0;
    const FIELDS_BETWEEN_NAME_AND_UTIME: usize = 11;

    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Skips the program's name, which may contain spaces and parentheses.
    let (_, after_name) = stat.rsplit_once(") ")?;
    let mut fields = after_name.split(' ').skip(FIELDS_BETWEEN_NAME_AND_UTIME);

    let user_ticks: u64 = fields.next()?.parse().ok()?;
    let system_ticks: u64 = fields.next()?.parse().ok()?;
    Some((user_ticks + system_ticks) as f64 * TICK_MS)
}

/// Converts text such as `1234 kB` to bytes.
fn parse_kib_as_bytes(text: &str) -> Option<u64> {
    let digits = text.trim().strip_suffix("kB")?.trim();
    digits.parse::<u64>().ok()?.checked_mul(1_024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cores_memory_and_kernel_are_read() {
        let machine = MachineInfoOut::read(1);
        assert!(
            machine.cores > 0 && machine.memory_bytes > Some(1 << 20),
            "{machine:?}"
        );
        assert!(machine.kernel.is_some_and(|kernel| kernel.contains('.')));
    }

    #[test]
    fn memory_and_cpu_time_are_read_only_for_an_existing_process() {
        assert!(resident_bytes(std::process::id()) > Some(1 << 20));
        assert_eq!(resident_bytes(u32::MAX), None);
        assert!(cpu_ms(std::process::id()).is_some_and(|ms| ms < 600_000.0));
        assert_eq!(cpu_ms(u32::MAX), None);
    }
}
