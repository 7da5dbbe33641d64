//! Feeds one target, checks its caps, and reports a failure with its input.
//!
//! The parser runs in a thread of its own, so that the test can report a hang. Each input is written to a file first: a stack
//! overflow ends the process without any report.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::panic::catch_unwind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock;
use parking_lot::Mutex;

use hourhand_harness::seeds::seed;

use crate::mutate::{self, Mutator};
use crate::{Target, meter};

/// The quick run: its random inputs for each target, and its longest input.
const QUICK_INPUTS: u64 = 300;
const QUICK_BYTES_MAX: usize = 64 << 10;
/// What any input may take, beside what its size allows.
const TIME_BASE: Duration = Duration::from_secs(1);
const MEMORY_BASE: usize = 4 << 20;
/// All allocations of an input together may be so many times the cap on its memory.
const TURNOVER: usize = 20;
/// The longest line of a message, and its most lines.
const LINE_BYTES_MAX: usize = 2_000;
const LINES_MAX: usize = 200;
/// The stack of the runner's threads.
const STACK_BYTES: usize = 2 << 20;

/// The state of a run, in the parser's thread.
struct Run {
    target: Target,
    /// Has the current input.
    file: File,
    /// The thread's processor time at which the current input has reached its cap.
    deadline: Arc<Mutex<Duration>>,
    tally: Tally,
}

#[derive(Default)]
struct Tally {
    inputs: u64,
    accepted: u64,
    /// The largest parts of the caps that an input has used.
    time: f64,
    memory: f64,
}

/// Fuzzes a target: quickly, or for `HOURHAND_FUZZ_SECONDS`.
#[allow(clippy::print_stdout, reason = "what a run has tried")]
pub(crate) fn fuzz(name: &'static str, target: Target) {
    let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let long = number("HOURHAND_FUZZ_SECONDS").map(Duration::from_secs);
    let seed = seed();
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("fuzz-{name}-{seed}"));
    fs::create_dir_all(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let deadline = Arc::new(Mutex::new(Duration::MAX));
    let file = File::create(&path).expect("a file for the inputs");
    let run = Run {
        target,
        file,
        deadline: Arc::clone(&deadline),
        tally: Tally::default(),
    };
    let thread = std::thread::Builder::new()
        .name(name.to_owned())
        .stack_size(STACK_BYTES);
    let thread = thread.spawn(move || run.all(seed, long)).expect("a thread");
    let ended = loop {
        if thread.is_finished() {
            break thread.join().expect("the fuzzer itself doesn't panic");
        }
        // In this order: a later input has a later deadline.
        if meter::time_of(&thread) > *deadline.lock() {
            break Err("it hangs, or is too slow".to_owned());
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    let Tally { inputs, accepted, time, memory } = ended.unwrap_or_else(|fault| {
        let input = fs::read(&path).expect("the input");
        let start = input[..input.len().min(2_000)].escape_ascii();
        let (bytes, path) = (input.len(), path.display());
        panic!("{name} with HOURHAND_TEST_SEED={seed}: {fault}\nThe input of {bytes} bytes is in {path}:\n{start}")
    });
    fs::remove_file(&path).expect("the file is removed");
    let [time, memory] = [time, memory].map(|part| (part * 100.0).ceil());
    println!(
        "{name}: {inputs} inputs, {accepted} accepted; at most {time} % of the time and {memory} % of the memory"
    );
}

impl Run {
    /// Tries the target's own inputs, then each at the size limit, then random ones.
    fn all(mut self, seed: u64, long: Option<Duration>) -> Result<Tally, String> {
        let (target, began) = (self.target, clock::monotonic());
        let bytes_max = if long.is_some() {
            target.bytes_max
        } else {
            target.bytes_max.min(QUICK_BYTES_MAX)
        };
        for valid in [&mutate::expanded(target.texts[0], 2)[..]]
            .iter()
            .chain(target.files)
        {
            self.one(valid)?
                .map_err(|message| format!("a valid input is refused: {message}"))?;
        }
        for text in target.texts {
            _ = self.one(&mutate::filled(text, bytes_max))?;
        }
        let mut mutator = Mutator::new(target, seed);
        for done in 0.. {
            if long.map_or(done == QUICK_INPUTS, |long| {
                clock::monotonic() > began + long
            }) {
                break;
            }
            let input = mutator.input(bytes_max);
            if self.one(&input)?.is_ok() {
                mutator.keep(input);
            }
        }
        Ok(self.tally)
    }

    /// Returns the parser's answer, or the cap that it broke.
    fn one(&mut self, input: &[u8]) -> Result<Result<(), String>, String> {
        self.file
            .write_all_at(input, 0)
            .and_then(|()| self.file.set_len(input.len() as u64))
            .expect("written");
        let Target {
            parse,
            micros,
            memory,
            ..
        } = self.target;
        let time_max = TIME_BASE + Duration::from_micros(micros * input.len() as u64);
        let memory_max = MEMORY_BASE + memory * input.len();
        let began = meter::own_time();
        *self.deadline.lock() = began + time_max;
        let (answer, used) = meter::memory_of(|| catch_unwind(|| parse(input)));
        let time = meter::own_time() - began;
        *self.deadline.lock() = Duration::MAX;
        let answer = answer.map_err(|_| "it panics")?;
        let message = answer.as_ref().err().map_or("", String::as_str);
        for (what, used, most) in [
            (
                "milliseconds of processor time",
                time.as_millis() as usize,
                time_max.as_millis() as usize,
            ),
            ("bytes of memory at once", used.peak, memory_max),
            ("bytes of memory in all", used.total, TURNOVER * memory_max),
            (
                "bytes for a line of its message",
                message.lines().map(str::len).max().unwrap_or(0),
                LINE_BYTES_MAX,
            ),
            ("lines for its message", message.lines().count(), LINES_MAX),
        ] {
            if used > most {
                return Err(format!("it takes {used} {what}, expected at most {most}"));
            }
        }
        let tally = &mut self.tally;
        tally.inputs += 1;
        tally.accepted += u64::from(answer.is_ok());
        tally.time = tally.time.max(time.div_duration_f64(time_max));
        tally.memory = tally.memory.max(used.peak as f64 / memory_max as f64);
        Ok(answer)
    }
}

#[test]
fn a_panic_a_hang_too_much_memory_and_an_endless_message_are_reported_with_the_input() {
    let report = |parse| {
        let target = Target {
            parse,
            texts: &["the input"],
            ..crate::USUAL
        };
        let report = catch_unwind(|| fuzz("faulty", target)).expect_err("a fault");
        let report = *report.downcast::<String>().expect("a message");
        assert!(
            report.contains("HOURHAND_TEST_SEED=") && report.ends_with("\nthe input"),
            "{report}"
        );
        report
    };
    assert!(report(|_| panic!("on purpose")).contains("it panics"));
    assert!(report(|_| Err("x".repeat(2 * MEMORY_BASE))).contains("memory at once"));
    assert!(report(|_| Err("x".repeat(2 * LINE_BYTES_MAX))).contains("a line of its message"));
    let hangs = |_: &[u8]| {
        // It stops computing once it is over its cap, but never returns.
        while meter::own_time() < TIME_BASE + Duration::from_millis(100) {}
        loop {
            std::thread::park();
        }
    };
    assert!(report(hangs).contains("it hangs"));
}
