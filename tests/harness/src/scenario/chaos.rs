//! Runners that are killed at random and started again, while work goes on.

use std::time::Duration;

use crate::hourhand::{Hourhand, Runner};
use crate::random::SeededRng;
use crate::seeds::seed;
use crate::waiting::eventually;

/// A crew of runners, each with a state directory of its own: one that is killed comes back as itself.
pub struct ChaosFleet<'a> {
    here: &'a Hourhand,
    arguments: Vec<String>,
    runners: Vec<Runner>,
    rng: SeededRng,
}

impl<'a> ChaosFleet<'a> {
    /// So many runners with these arguments. Prints the seed, which `HOURHAND_TEST_SEED` sets.
    pub fn start(here: &'a Hourhand, count: usize, arguments: &[&str]) -> Self {
        let arguments = arguments
            .iter()
            .map(|argument| (*argument).to_owned())
            .collect();
        let mut crew = Self {
            here,
            arguments,
            runners: Vec::new(),
            rng: SeededRng::new(seed()),
        };
        for number in 0..count {
            let runner = crew.runner(number);
            crew.runners.push(runner);
        }
        crew
    }

    /// A number below `below`.
    pub fn draw(&mut self, below: u64) -> u64 {
        self.rng.below(below)
    }

    /// Kills one of them (SIGKILL) after a moment of up to `within`, and starts it again.
    pub fn kill_one(&mut self, within: Duration) {
        let moment = self.draw(within.as_micros() as u64);
        std::thread::sleep(Duration::from_micros(moment));
        let number = self.draw(self.runners.len() as u64) as usize;
        self.runners[number].kill();
        self.runners[number] = self.runner(number);
        let again = &self.runners[number];
        eventually("the runner serves again", Duration::from_secs(120), || {
            again.log().contains("the runner serves").then_some(())
        });
    }

    fn runner(&self, number: usize) -> Runner {
        let state = format!("state-{number}");
        let mut arguments = vec!["--state-dir", &state];
        arguments.extend(self.arguments.iter().map(String::as_str));
        self.here.runner_unready(&arguments)
    }
}
