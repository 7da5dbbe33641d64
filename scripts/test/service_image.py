"""Builds the last stage of the Dockerfile around a packaged binary, and runs it with buildah, which needs no engine."""

import os
import shutil
import signal
import subprocess
from pathlib import Path

from service_machine import PATIENCE_S, capture, expect, run, wait_until

VOLUME = "/var/lib/hourhand"


def write_context(dockerfile: Path, deb: Path, context: Path) -> None:
    """The package's files stand for the output of the earlier stages."""
    unpacked = context / "deb"
    (context / "out/lib").mkdir(parents=True)
    run("dpkg-deb", "--extract", deb, unpacked)
    shutil.move(unpacked / "usr/bin", context / "out/bin")
    shutil.move(unpacked / "usr/share/doc/hourhand", context / "out/doc")
    shutil.rmtree(unpacked)

    _, _, last_stage = dockerfile.read_text().rpartition("\nFROM ")
    (context / "Dockerfile").write_text("FROM " + last_stage.replace("--from=build /out", "out"))


def find_hourhand(pid: int) -> int | None:
    """The first process named hourhand among this process and its descendants."""
    process = Path(f"/proc/{pid}")
    if (process / "comm").read_text() == "hourhand\n":
        return pid

    for child in capture("pgrep", "--parent", str(pid)).stdout.split():
        if found := find_hourhand(int(child)):
            return found
    return None


def try_image(dockerfile: Path, deb: Path, base: Path, guests: Path, work: Path) -> None:
    os.environ["BUILDAH_ISOLATION"] = "chroot"
    buildah = ["buildah", "--storage-driver=vfs", f"--root={work}/images", f"--runroot={work}/containers"]

    # The base image is made here, because the test pulls none.
    run(*buildah, "from", "--name=base", "scratch")
    run(*buildah, "add", "base", base, "/")
    run(*buildah, "config", "--env", "PATH=/usr/local/bin:/usr/sbin:/usr/bin", "base")
    run(*buildah, "commit", "--rm", "base", "debian:bookworm-slim")

    write_context(dockerfile, deb, work / "context")
    run(*buildah, "bud", "--pull-never", "--format=docker", "--tag=hourhand", work / "context")
    run(*buildah, "from", "--pull-never", "--name=runner", "hourhand")

    volume = work / "volume"
    run("cp", "-a", run(*buildah, "mount", "runner").strip() + VOLUME, volume)
    # The container shares the host's network, so its API gets a socket in place of a port.
    options = [f"--volume={volume}:{VOLUME}", f"--env=HOURHAND_HTTP=unix:{VOLUME}/api.sock"]
    hourhand = [*buildah, "run", *options, "runner", "--", "hourhand"]

    with (work / "image.log").open("wb") as log:
        runner = subprocess.Popen([*hourhand, "run"], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:
        wait_until("the runner is ready", lambda: capture(*hourhand, "api", "/readyz").returncode == 0)
        use_runner(hourhand, guests, volume / "handlers")
    finally:
        # An engine signals the container's process. Buildah would kill it instead.
        os.kill(find_hourhand(runner.pid) or runner.pid, signal.SIGTERM)
        runner.wait(PATIENCE_S)

    expect(runner.returncode == 0, f"expected the exit code 0 after SIGTERM, got {runner.returncode}")
    owners = {file.lstat().st_uid for file in volume.rglob("*") if file.name != "greet.wasm"}
    expect(owners == {10001}, f"expected only files of user 10001 in the volume, got those of {owners}")


def use_runner(hourhand: list[str], guests: Path, handlers: Path) -> None:
    def serves_first_version() -> bool:
        return "Hello, Ada" in run(*hourhand, "enqueue", "greet", '"Ada"', "--wait")

    shutil.copy(guests / "greet_v1.wasm", handlers / "greet.wasm")
    expect(serves_first_version(), "expected the result of the first version")
    shutil.copy(guests / "greet_v2.wasm", handlers / "greet.wasm")
    wait_until("the second version serves", lambda: not serves_first_version())

    run(*hourhand, "handler", "rollback", "greet")
    wait_until("the first version serves again", serves_first_version)
    run(*hourhand, "doctor", "--smoke")
