#!/usr/bin/env python3
"""Runs the manual's commands for the installed service under the real systemd, and then tries the Docker image.

A failed test keeps its directory, with the machine's files and logs.
"""

import argparse
import json
import os
import re
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Any

from service_image import try_image
from service_machine import Machine, TestError, UnsupportedHostError, base_system, booted, expect, wait_until

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = "docs/operate/deploy.md"
HOT_RELOAD = "docs/handlers/hot-reload.md"
SERVICE = "docs/reference/service.md"
UPGRADE = "docs/operate/upgrade.md"
HANDLERS = "/var/lib/hourhand/handlers"
# The released module runs on the old package and on the new one.
RELEASED_ECHO = ROOT / "tests/released/2dd5fd4/handlers/echo.wasm"


def root_blocks(page: str, heading: str) -> list[str]:
    """The commands for root in each `console` block of a section."""
    _, found, rest = (ROOT / page).read_text().partition(f"# {heading}\n")
    expect(found, f"{page} has no section {heading!r}")
    section = re.split(r"\n##+ ", rest)[0]

    blocks = re.findall(r"```console\n(.*?)```", section, re.DOTALL)
    scripts = ["\n".join(re.findall(r"^# (.*)", block, re.MULTILINE)) for block in blocks]
    return [script for script in scripts if script]


def follow(machine: Machine, page: str, heading: str, block: int = 0) -> str:
    """Runs a block of the manual on a terminal, where apt has its answer and `dashboard` prints its link."""
    # The manual's handlers need a database.
    script = re.sub(r"pay_timeout|app\.close_order", "greet", root_blocks(page, heading)[block])
    (machine.root / "root/block.sh").write_text(script)
    return machine.run("script --quiet --return --command 'sh -e block.sh' /dev/null")


def job(machine: Machine, job_id: str) -> dict[str, Any]:
    store = "--store sqlite:///var/lib/hourhand/hourhand.db"
    return json.loads(machine.run(f"hourhand job show {job_id} {store} --json"))


def serves_first_version(machine: Machine) -> bool:
    return "Hello, Ada" in machine.run("hourhand --service enqueue greet --payload-file name --wait")


def start_long_job(machine: Machine, job_id: str) -> None:
    store = "--store sqlite:///var/lib/hourhand/hourhand.db"
    machine.run(f"""hourhand enqueue nap '{{"ms": 8000}}' --id {job_id} {store}""")
    wait_until("the job starts", lambda: job(machine, job_id)["state"] != "ready")


def expect_one_start(machine: Machine, job_id: str) -> None:
    wait_until("the job completes", lambda: job(machine, job_id)["state"] == "completed")
    events = [event["event"] for event in job(machine, job_id)["history"]]
    expect(events == ["enqueued", "started", "completed"], f"expected one attempt, got {events}")


def install_and_look(machine: Machine) -> None:
    follow(machine, DEPLOY, "1. Install the service")
    follow(machine, SERVICE, "Handlers in a directory")
    expect(serves_first_version(machine), "expected the result of the module that was dropped in")

    printed = follow(machine, DEPLOY, "Use the command line")
    expect("All on time" in printed and "/sign-in?code=" in printed, printed)
    expect(job(machine, "try-0")["state"] == "scheduled", "expected the manual's job in the service's store")

    printed = machine.run("! hourhand enqueue greet")
    expect("`hourhand --service` reaches" in printed, f"expected the refusal of a second store, got {printed}")


def try_other_users(machine: Machine) -> None:
    machine.run("useradd --create-home --groups hourhand member; useradd --create-home stranger")

    def as_user(user: str, arguments: str) -> int:
        return machine.attempt(f"runuser --login {user} --command 'hourhand {arguments}'").returncode

    enqueue = "enqueue greet --delay 1h"
    expect(as_user("member", f"--service {enqueue}") == 0, "a member of the group can't enqueue")
    expect(as_user("stranger", f"--service {enqueue}") == 5, "another user can enqueue")
    expect(as_user("member", "--service handler unpin greet") == 2, "a member can end only half of a rollback")

    follow(machine, DEPLOY, "4. Connect the runner")
    expect(as_user("member", f"--service {enqueue}") == 2, "a member enqueues without the service's variables")
    store = "--store sqlite:///var/lib/hourhand/hourhand.db"
    expect(as_user("member", f"{enqueue} {store}") == 0, "a member can't enqueue into the named store")


def ship_and_roll_back(machine: Machine) -> None:
    ship = f"rsync -a --delay-updates release/ {HANDLERS}/"
    machine.run(ship)
    expect(machine.run(f"stat --format=%U {HANDLERS}") == "root\n", "expected that root owns the directory now")
    wait_until("the new version serves", lambda: not serves_first_version(machine))

    follow(machine, HOT_RELOAD, "Go back to an earlier version")
    wait_until("the old version serves", lambda: serves_first_version(machine))
    machine.run(f"{ship}; hourhand --service handler unpin greet")
    wait_until("the new version serves again", lambda: not serves_first_version(machine))

    foreign = machine.run(
        f"find /var/lib/hourhand /var/cache/hourhand -path {HANDLERS} -prune -o ! -user hourhand -print"
    )
    expect(not foreign, f"expected only files of the service's user, got {foreign}")


def reload_and_restart_under_jobs(machine: Machine) -> None:
    machine.run(f"cp nap.wasm {HANDLERS}/")
    for verb in "reload", "restart":
        start_long_job(machine, verb)
        machine.run(f"systemctl {verb} hourhand")
        expect_one_start(machine, verb)


def read_the_journal(machine: Machine) -> None:
    machine.run(f"echo text >{HANDLERS}/broken.wasm")
    wait_until("the journal has the warning", lambda: "broken.wasm" in follow(machine, DEPLOY, "Read the log"))
    expect("the runner serves" not in follow(machine, DEPLOY, "Read the log"), "an info line counts as a warning")
    machine.run(f"rm {HANDLERS}/broken.wasm")

    machine.run("echo 'lease = [' >/etc/hourhand/hourhand.toml; systemctl restart hourhand || :")
    errors = "journalctl --unit hourhand --priority err --output cat"
    wait_until("the journal has the error", lambda: "error: hourhand.toml" in machine.run(errors))


def change_the_settings(machine: Machine) -> None:
    """Each of the three places has a setting without which a command would miss the runner or its handlers."""
    (machine.root / "etc/hourhand/hourhand.toml").write_text('store = "sqlite:///var/lib/hourhand/other.db"\n')
    (machine.root / "etc/hourhand/env").write_text("# A comment\nHOURHAND_NAMESPACE = 'sh'\"op\"\n")
    drop_in = machine.root / "etc/systemd/system/hourhand.service.d/override.conf"
    drop_in.parent.mkdir()
    drop_in.write_text('[Service]\nEnvironment="HOURHAND_HANDLERS=/srv/my shop"\n')

    machine.run("mkdir '/srv/my shop'; cp greet.* '/srv/my shop'")
    machine.run("systemctl daemon-reload; systemctl restart hourhand")
    expect(serves_first_version(machine), "expected a job of the service with its new settings")
    machine.run("hourhand --service handler pin greet; test -e '/srv/my shop/greet.pin'")


def purge(machine: Machine) -> None:
    follow(machine, SERVICE, "Remove the service")
    expect(machine.attempt("pgrep hourhand").returncode == 1, "a runner is left")
    machine.run(f"test -e /var/lib/hourhand/hourhand.db -a -e {HANDLERS}/greet.wasm -a -e /etc/hourhand/env")

    machine.run("rm -r /var/lib/hourhand /var/cache/hourhand /etc/hourhand /etc/systemd/system/hourhand.service.d")


def upgrade_under_a_job(machine: Machine) -> None:
    store = "--store sqlite:///var/lib/hourhand/hourhand.db"
    machine.run(f"apt install ./before/hourhand.deb; cp before/*.wasm {HANDLERS}/")
    released_checksum = machine.run("sha256sum /usr/bin/hourhand")
    machine.run(f"hourhand enqueue echo 1 --id later --delay 1h {store}")
    start_long_job(machine, "upgrade")

    follow(machine, UPGRADE, "Upgrade one machine", block=0)
    expect(machine.run("sha256sum /usr/bin/hourhand") != released_checksum, "expected the new binary")
    expect_one_start(machine, "upgrade")
    expect("live" in follow(machine, UPGRADE, "Upgrade one machine", block=2), "expected a live runner")
    machine.run("hourhand --service job retry later")
    wait_until("the old version's job completes", lambda: job(machine, "later")["state"] == "completed")


def upload_files(machine: Machine, args: argparse.Namespace) -> None:
    machine.upload(args.deb, args.deb.name)
    machine.upload(args.guests / "greet_v1.wasm", "greet.wasm")
    machine.upload(args.guests / "greet_v2.wasm", "release/greet.wasm")
    machine.upload(args.guests / "nap.wasm", "nap.wasm")
    machine.upload(args.before, "before/hourhand.deb")
    machine.upload(args.before_guests / "nap.wasm", "before/nap.wasm")
    machine.upload(RELEASED_ECHO, "before/echo.wasm")
    machine.run("""echo 'kinds = ["greet"]' >greet.toml; echo '"Ada"' >name""")
    machine.run("""echo 'APT::Get::Assume-Yes "true";' >/etc/apt/apt.conf.d/yes""")


def run_test(args: argparse.Namespace, work: Path) -> None:
    if os.geteuid() != 0:
        raise UnsupportedHostError("it needs root")
    base = base_system(args.cache)

    with booted(base, work) as machine:
        upload_files(machine, args)
        for step in (
            install_and_look,
            try_other_users,
            ship_and_roll_back,
            reload_and_restart_under_jobs,
            read_the_journal,
            change_the_settings,
            purge,
            upgrade_under_a_job,
        ):
            step(machine)
            print(f"ok  {step.__name__}", flush=True)

    try_image(ROOT / "Dockerfile", args.deb, base, args.guests, work)
    print("ok  the image")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("deb", type=Path)
    parser.add_argument("--guests", type=Path, default=ROOT / "target/guests")
    parser.add_argument("--before", type=Path, required=True, help="the .deb of the last release")
    parser.add_argument("--before-guests", type=Path, required=True, help="the example handlers of that release")
    parser.add_argument("--cache", type=Path, required=True, help="where the base system is kept")
    args = parser.parse_args()

    work = Path(tempfile.mkdtemp(prefix="hourhand-service-"))
    # The image's user must reach its files.
    work.chmod(0o755)
    try:
        run_test(args, work)
    except UnsupportedHostError as reason:
        print(f"NOT RUN: {reason}")
    except TestError as error:
        sys.exit(f"service: {error}\nservice: its files are in {work}")
    shutil.rmtree(work)


if __name__ == "__main__":
    main()
