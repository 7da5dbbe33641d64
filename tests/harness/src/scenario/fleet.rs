//! Runners that a scenario kills, pauses and restarts. Each has a name, which its jobs write into the ledger.

use std::process::Command;
use std::time::Duration;

use hourhand_core::clock::wall_us;

use super::faults::sized;
use super::ledger::JobLedger;
use crate::hourhand::{Hourhand, Runner};

/// Adjusts the command of the runner with this number, for example its store or its clock.
type ConfigureRunner<'a> = Box<dyn Fn(usize, &mut Command) + Send + Sync + 'a>;

/// The default lease, less the time between heartbeats. A runner that is paused for less keeps its jobs.
const MAX_HARMLESS_PAUSE: Duration = Duration::from_millis(3_800);

/// The runners of a scenario. Each keeps its state directory, so a restarted runner has the same identity.
pub struct RunnerFleet<'a> {
    here: &'a Hourhand,
    ledger: &'a JobLedger,
    arguments: Vec<String>,
    configure: ConfigureRunner<'a>,
    members: Vec<FleetMember>,
    kills: u64,
}

struct FleetMember {
    runner: Runner,
    /// `<number>.<generation>`. The generation counts the runner's starts.
    name: String,
    generation: u32,
}

impl FleetMember {
    fn wait_until_it_serves(&self) {
        self.runner.logs("the runner serves");
    }
}

impl<'a> RunnerFleet<'a> {
    /// Starts `count` runners with these arguments, and waits until all of them serve.
    pub fn start(
        here: &'a Hourhand,
        ledger: &'a JobLedger,
        count: usize,
        arguments: &[&str],
        configure: impl Fn(usize, &mut Command) + Send + Sync + 'a,
    ) -> Self {
        let arguments = arguments
            .iter()
            .map(|argument| (*argument).to_owned())
            .collect();
        let mut fleet = Self {
            here,
            ledger,
            arguments,
            configure: Box::new(configure),
            members: Vec::new(),
            kills: 0,
        };

        for number in 0..count {
            let member = fleet.start_member(number, 1);
            fleet.members.push(member);
        }
        for member in &fleet.members {
            member.wait_until_it_serves();
        }
        fleet
    }

    fn start_member(&self, number: usize, generation: u32) -> FleetMember {
        let state = format!("state-{number}");
        let name = format!("{number}.{generation}");
        let mut arguments = vec![
            "--state-dir",
            &state,
            "--completed-count",
            "none",
            "--completed-bytes",
            "none",
            "--completed-age",
            "none",
        ];
        arguments.extend(self.arguments.iter().map(String::as_str));

        let runner = self.here.runner_configured(&arguments, |command| {
            // At the small size other tests load the machine, so the lease is long unless the scenario sets one.
            command
                .env("LEDGER_RUNNER", &name)
                .env("HOURHAND_LEASE", sized("1m", "5s"));
            (self.configure)(number, command);
        });

        FleetMember {
            runner,
            name,
            generation,
        }
    }

    /// The number of runners.
    pub fn size(&self) -> usize {
        self.members.len()
    }

    /// The number of kills so far.
    pub fn kills(&self) -> u64 {
        self.kills
    }

    /// Sends SIGKILL to a runner, and restarts it. Its in-flight jobs may run again.
    pub fn kill(&mut self, number: usize) {
        let member = &mut self.members[number];
        let from_us = wall_us();
        member.runner.kill();
        self.ledger
            .record_runner_fault(&member.name, from_us, wall_us());

        let generation = member.generation + 1;
        self.members[number] = self.start_member(number, generation);
        self.kills += 1;
    }

    /// Stops a runner gracefully and restarts it, as an upgrade does. This must not cause a rerun.
    pub fn replace(&mut self, number: usize) {
        let member = &mut self.members[number];
        assert!(member.runner.stop().success(), "{}", member.runner.log());

        let generation = member.generation + 1;
        self.members[number] = self.start_member(number, generation);
        self.members[number].wait_until_it_serves();
    }

    /// Pauses a runner with SIGSTOP. If the pause is about as long as the lease, other runners may rerun its in-flight jobs.
    pub fn pause(&self, number: usize, duration: Duration) {
        let member = &self.members[number];
        let from_us = wall_us();
        member.runner.signal(libc::SIGSTOP);
        std::thread::sleep(duration);
        member.runner.signal(libc::SIGCONT);

        // A short pause explains only the attempts that the store shows as reclaimed, which a busy machine can cause.
        let is_long = Duration::from_micros(wall_us() - from_us) > MAX_HARMLESS_PAUSE;
        let to_us = if is_long { wall_us() } else { 0 };
        self.ledger
            .record_runner_fault(&member.name, from_us, to_us);
    }

    /// The runner's name in the ledger.
    pub fn name(&self, number: usize) -> &str {
        &self.members[number].name
    }

    pub fn runner(&self, number: usize) -> &Runner {
        &self.members[number].runner
    }

    /// Fails if a runner has exited by itself.
    #[track_caller]
    pub fn assert_alive(&mut self) {
        for member in &mut self.members {
            let ended = member.runner.child.try_wait().expect("wait for a runner");
            assert_eq!(
                ended,
                None,
                "runner {} has ended by itself: {}",
                member.name,
                member.runner.log()
            );
        }
    }
}
