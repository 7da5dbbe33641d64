"""A Debian machine with the real systemd, in a container without a network. The host needs no systemd."""

import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from pathlib import Path

PACKAGES = "systemd,systemd-sysv,dbus,procps,ca-certificates,rsync"
ENVIRONMENT = ["PATH=/usr/local/bin:/usr/sbin:/usr/bin", "HOME=/root", "USER=root", "DEBIAN_FRONTEND=noninteractive"]
# Only ends a test that hangs.
PATIENCE_S = 1800


class TestError(Exception):
    """The product did something wrong."""


class UnsupportedHostError(Exception):
    """This host can't run the test."""


def expect(holds: object, message: str) -> None:
    if not holds:
        raise TestError(message)


def wait_until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        expect(time.monotonic() < deadline, f"timed out waiting until {what}")
        time.sleep(0.2)


def capture(*command: str | Path) -> subprocess.CompletedProcess[str]:
    """Runs a command, with its stderr in its stdout."""
    return subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=PATIENCE_S,
        check=False,
    )


def run(*command: str | Path) -> str:
    """Runs a command that must succeed, and returns its output."""
    ended = capture(*command)
    expect(ended.returncode == 0, f"{command[-1]}: exit code {ended.returncode}\n{ended.stdout}")
    return ended.stdout


def base_system(cache: Path) -> Path:
    """An archive of a minimal Debian 12, which is built once."""
    archive = cache / "bookworm.tar"
    if archive.exists():
        return archive

    staged = cache / "bookworm.staged"
    shutil.rmtree(staged, ignore_errors=True)
    staged.mkdir(parents=True)
    # With its own mounts, an interrupted debootstrap leaves none behind.
    debootstrap = ["unshare", "--mount", "debootstrap", "--variant=minbase", f"--include={PACKAGES}"]
    built = capture(*debootstrap, "bookworm", staged / "root")
    if built.returncode != 0:
        raise UnsupportedHostError(f"debootstrap fails: {built.stdout.splitlines()[-1:]}")

    run("tar", "-C", staged / "root", "-cf", staged / archive.name, ".")
    (staged / archive.name).rename(archive)
    shutil.rmtree(staged)
    return archive


class Machine:
    """A booted machine. Its commands run in root's home directory, which no other user may enter."""

    def __init__(self, root: Path, init_pid: int) -> None:
        self.root = root
        self.init_pid = init_pid

    def command(self, script: str) -> list[str]:
        enter = ["nsenter", "--target", str(self.init_pid), "--all", "env", "--ignore-environment", *ENVIRONMENT]
        return [*enter, "sh", "-ec", f"cd /root\n{script}"]

    def run(self, script: str) -> str:
        return run(*self.command(script))

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        return capture(*self.command(script))

    def upload(self, file: Path, name: str) -> None:
        target = self.root / "root" / name
        target.parent.mkdir(exist_ok=True)
        shutil.copyfile(file, target)


def find_init(container: subprocess.Popen[bytes]) -> int | None:
    found = capture("pgrep", "--parent", str(container.pid), "--exact", "systemd").stdout
    return int(found) if found.strip() else None


def remove_empty_cgroups() -> None:
    """With --keep-unit, systemd-nspawn leaves two groups below the cgroup of its caller."""
    own = Path("/proc/self/cgroup").read_text().rpartition("0::/")[2].strip()
    for name in "payload", "supervisor":
        for directory, _, _ in os.walk(Path("/sys/fs/cgroup", own, name), topdown=False):
            with suppress(OSError):
                os.rmdir(directory)


@contextmanager
def booted(base: Path, work: Path) -> Generator[Machine]:
    root = work / "root"
    root.mkdir(mode=0o755)
    run("tar", "-C", root, "-xf", base)

    log = work / "console.log"
    options = ["--boot", "--private-network", "--register=no", "--keep-unit", "--console=read-only"]
    with log.open("wb") as console:
        container = subprocess.Popen(
            ["systemd-nspawn", "--directory", root, *options], stdin=subprocess.DEVNULL, stdout=console, stderr=console
        )

    try:
        wait_until("systemd starts", lambda: container.poll() is not None or find_init(container))
        init_pid = find_init(container)
        if init_pid is None:
            raise UnsupportedHostError(f"systemd-nspawn can't boot: {log.read_text().splitlines()[-1:]}")

        machine = Machine(root, init_pid)
        is_up = "systemctl is-system-running | grep -qE 'running|degraded'"
        wait_until("the machine has booted", lambda: machine.attempt(is_up).returncode == 0)
        yield machine
    finally:
        container.send_signal(signal.SIGTERM)
        container.wait(PATIENCE_S)
        remove_empty_cgroups()
