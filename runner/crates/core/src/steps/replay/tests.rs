use super::*;

/// A line of a workflow: a step with the row that it writes, or a marker with the lines under it.
#[derive(Debug, Clone)]
enum WorkflowStatement {
    Step(Box<Step>, String),
    Changed(&'static str, Vec<WorkflowStatement>, Vec<WorkflowStatement>),
}

fn step_statement(kind: StepKind, name: &str, row: &str) -> WorkflowStatement {
    let mut names = name.split('|').map(str::to_owned);
    let step = Step {
        kind,
        name: names.next().unwrap(),
        other_names: names.collect(),
        ..Step::default()
    };
    WorkflowStatement::Step(Box::new(step), row.to_owned())
}

/// `NAME` and `NAME=ROW` are steps, `~NAME` is a sleep, and `?NAME|NAME` a wait. `+` puts a word
/// under a marker, and `-` into the marker's other branch.
fn parse_workflow(text: &str) -> Vec<WorkflowStatement> {
    let parse = |word: &str| match word.split_at(1) {
        ("~", name) => step_statement(StepKind::Sleep, name, ""),
        ("?", name) => step_statement(StepKind::Wait, name, ""),
        ("+", rest) => WorkflowStatement::Changed("added", parse_workflow(rest), Vec::new()),
        ("-", rest) => WorkflowStatement::Changed("removed", Vec::new(), parse_workflow(rest)),
        _ => {
            let (name, row) = word.split_once('=').unwrap_or((word, word));
            step_statement(StepKind::Step, name, row)
        }
    };
    text.split_whitespace().map(parse).collect()
}

/// A loop. `#` is the number of the turn.
fn unroll_loop(count: usize, body: &str) -> Vec<WorkflowStatement> {
    let turn = |number: usize| parse_workflow(&body.replace('#', &number.to_string()));
    (1..=count).flat_map(turn).collect()
}

#[derive(Debug, Clone, Default)]
struct SimulatedRun {
    steps: Vec<Step>,
    rows: Vec<String>,
    deploys: u32,
}

impl SimulatedRun {
    /// A run that has stored the first `steps` steps of this code.
    fn parked(code: &[WorkflowStatement], steps: usize) -> Self {
        let mut run = Self::default();
        for _ in 0..steps {
            assert_eq!(run.attempt(code), Ok(true));
        }
        run
    }

    /// Whether it has made a new step.
    fn attempt(&mut self, code: &[WorkflowStatement]) -> Result<bool, StepMismatchError> {
        let mut replay = StepReplay::new(self.steps.as_slice().into());
        self.execute(&mut replay, code)
    }

    fn execute(
        &mut self,
        replay: &mut StepReplay,
        code: &[WorkflowStatement],
    ) -> Result<bool, StepMismatchError> {
        for line in code {
            match line {
                WorkflowStatement::Changed(name, new, old) => {
                    let branch = if replay.evaluate_marker(name) {
                        new
                    } else {
                        old
                    };
                    if self.execute(replay, branch)? {
                        return Ok(true);
                    }
                }
                WorkflowStatement::Step(step, _) if replay.match_stored_step(step).is_some() => {}
                WorkflowStatement::Step(step, row) => {
                    let mut step = Step::clone(step);
                    replay.admit_new_step(&mut step)?;
                    step.handler = self.deploys.to_string();
                    self.steps.push(step);
                    if !row.is_empty() {
                        self.rows.push(row.clone());
                    }
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Goes on to its end with a new module. Returns the new rows, and the fault that has stopped
    /// it.
    fn finish(&mut self, code: &[WorkflowStatement]) -> (String, Option<StepMismatchKind>) {
        self.deploys += 1;
        let old_rows = self.rows.len();
        let fault = loop {
            match self.attempt(code) {
                Ok(true) => {}
                Ok(false) => break None,
                Err(mismatch) => break Some(mismatch.kind),
            }
        };
        (self.rows[old_rows..].join(" "), fault)
    }
}

#[test]
fn a_change_of_straight_code_follows_the_guides_table() {
    for (new, rows, fault) in [
        ("a b ?paid c", "c", None),
        ("x a y b ?paid c", "x y c", None),
        ("b ?paid c c", "c c", None),
        ("b a ?paid c", "c", None),
        ("x b ?paid c", "x c", None),
        ("a ~pause b ?paid c", "c", None),
        ("a b ?settled c", "c", None),
        ("a b -?paid c c", "c c", None),
        ("+x a b ?paid +y c", "y c", None),
        ("a mail=1 ?paid mail=2", "1 2", None),
        ("a b ?cancelled|paid c c", "c c", None),
        ("a a b ?paid c", "", Some(StepMismatchKind::RepeatedName)),
        ("x x a b ?paid c", "x", Some(StepMismatchKind::RepeatedName)),
        (
            "a ?approved b ?paid c",
            "",
            Some(StepMismatchKind::WaitBeforeWork),
        ),
    ] {
        let mut run = SimulatedRun::parked(&parse_workflow("a b ?paid c"), 3);
        assert_eq!(
            run.finish(&parse_workflow(new)),
            (rows.to_owned(), fault),
            "{new}"
        );
    }
}

#[test]
fn a_change_of_a_loop_acts_for_one_past_turn_at_most() {
    for (body, rows, fault) in [
        ("charge=c# ~month", "c4", None),
        ("mail charge=c# ~month", "mail c4", None),
        ("charge=c# +fee=f# ~month", "c4 f4", None),
        (
            "charge=c# fee=f# ~month",
            "f1",
            Some(StepMismatchKind::RepeatedName),
        ),
        (
            "charge=c# fee# ~month",
            "fee1",
            Some(StepMismatchKind::SecondTurn),
        ),
        (
            "fee# charge=c# ~month",
            "fee1",
            Some(StepMismatchKind::SecondTurn),
        ),
        (
            "bill=c# mail ~month",
            "c1",
            Some(StepMismatchKind::RepeatedName),
        ),
    ] {
        let mut run = SimulatedRun::parked(&unroll_loop(4, "charge=c# mail ~month"), 9);
        let end = run.finish(&unroll_loop(4, body));
        assert_eq!(end, (rows.to_owned(), fault), "{body}");
    }
}

#[test]
fn a_rollback_or_a_marker_continues_a_stopped_run() {
    let old = unroll_loop(4, "charge=c# ~month");
    let mut stopped = SimulatedRun::parked(&old, 4);
    stopped.finish(&unroll_loop(4, "charge=c# fee=f# ~month"));

    assert_eq!(stopped.clone().finish(&old).0, "c3 c4");
    let marked = unroll_loop(4, "charge=c# +fee=f# ~month");
    assert_eq!(stopped.finish(&marked).0, "c3 f3 c4 f4");
}

#[test]
fn a_marker_skips_the_turns_of_a_rollback() {
    let old = unroll_loop(4, "charge=c# ~month");
    let new = unroll_loop(4, "charge=c# +fee=f# ~month");
    let mut run = SimulatedRun::parked(&new, 3);
    run.finish(&old[..6]);

    assert_eq!(run.finish(&new), ("c4 f4".to_owned(), None));
}

#[test]
fn a_marker_that_comes_after_its_change_skips_no_turn() {
    let mut run = SimulatedRun::parked(&unroll_loop(4, "charge=c# fee=f# ~month"), 6);
    let end = run.finish(&unroll_loop(4, "charge=c# +fee=f# ~month"));
    assert_eq!(end, ("c3 f3 c4 f4".to_owned(), None));
}

#[test]
fn a_late_marker_before_an_unchanged_step_skips_no_turn() {
    let mut run = SimulatedRun::parked(&unroll_loop(3, "charge=c# ~month"), 4);
    run.finish(&unroll_loop(3, "charge=c# fee=f# ~month"));

    let turn = |number| {
        let old = parse_workflow(&format!("charge=c{number} ~month"));
        let new = parse_workflow(&format!("charge=c{number} fee=f{number} ~month"));
        WorkflowStatement::Changed("fee", new, old)
    };
    assert_eq!(run.finish(&[1, 2, 3].map(turn)).0, "c3 f3");
}

#[test]
fn a_wait_with_more_or_fewer_names_gets_its_own_step() {
    for (old, new, index) in [
        ("?paid", "?cancelled|paid", Some(0)),
        ("?cancelled|paid", "?paid", Some(0)),
        ("?cancelled ?paid|cancelled", "?paid|cancelled", Some(1)),
        ("?paid|cancelled", "?approved|cancelled", None),
    ] {
        let run = SimulatedRun::parked(&parse_workflow(old), parse_workflow(old).len());
        let WorkflowStatement::Step(wait, _) = &parse_workflow(new)[0] else {
            panic!("{new} is no wait")
        };
        assert_eq!(
            StepReplay::new(run.steps.into()).match_stored_step(wait),
            index,
            "{old}"
        );
    }
}

#[test]
fn no_run_takes_both_branches_of_a_marker() {
    let marked = "+bill -charge ~pause";
    for (old, new) in [("bill ~pause", marked), (marked, "charge ~pause")] {
        let end = SimulatedRun::parked(&parse_workflow(old), 2).finish(&parse_workflow(new));
        assert_eq!(
            end,
            (String::new(), Some(StepMismatchKind::OtherBranch)),
            "{new}"
        );
    }
}

#[test]
fn a_mismatch_advises_no_marker_that_is_there_already() {
    let serve_version = StepMismatchAdvice::ServeVersionWithMarker("added".to_owned());

    for (stored, code, advice) in [
        ("a ~pause", "a a ~pause", StepMismatchAdvice::AddMarker),
        (
            "a ~pause +b",
            "a a ~pause +b",
            StepMismatchAdvice::AddMarker,
        ),
        ("a +fee", "a ~pause", serve_version.clone()),
        ("+fee a ~pause", "a a ~pause", serve_version),
        (
            "bill ~pause",
            "+bill -charge ~pause",
            StepMismatchAdvice::KeepOldBranch,
        ),
    ] {
        let stored_code = parse_workflow(stored);
        let mut run = SimulatedRun::parked(&stored_code, stored_code.len());

        let mismatch = run.attempt(&parse_workflow(code)).unwrap_err();
        assert_eq!(mismatch.advice, advice, "{stored}, then {code}");
    }
}

#[test]
fn a_further_use_of_a_helper_names_the_stored_step() {
    let mut run = SimulatedRun::parked(&parse_workflow("book=debit book=credit ?go"), 3);
    let mismatch = run.attempt(&parse_workflow("book=fee book=debit book=credit ?go"));

    let message = mismatch.unwrap_err().to_string();
    assert!(message.contains(r#"wait for "go" (number 3)"#), "{message}");
}

#[test]
fn a_name_with_todays_date_runs_once_a_day() {
    let mut run = SimulatedRun::parked(&unroll_loop(4, "monday ~day"), 2);
    let next_day = unroll_loop(4, "tuesday ~day");
    assert_eq!(run.attempt(&next_day), Ok(true));
    assert_eq!(
        run.attempt(&next_day).unwrap_err().kind,
        StepMismatchKind::RepeatedName
    );
}

#[test]
fn a_run_hands_over_only_after_its_finished_work() {
    let run = SimulatedRun::parked(&unroll_loop(2, "charge ~month"), 4);
    let mut replay = StepReplay::new(run.steps.as_slice().into());

    let mut admitted = Vec::new();
    for step in &run.steps {
        replay.match_stored_step(step);
        admitted.push(replay.admit_hand_over().is_ok());
    }
    assert_eq!(admitted, [false, false, true, true]);
}

/// SplitMix64.
struct SeededRng(u64);

impl SeededRng {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits ^ (bits >> 31)) as usize % bound
    }
}

/// Loops that follow each other, each with its count and the words of its body. A body ends with a
/// sleep.
type WorkflowLoops = Vec<(usize, Vec<String>)>;

fn random_workflow(random: &mut SeededRng) -> WorkflowLoops {
    let mut workflow = WorkflowLoops::new();
    for block in 0..=random.below(3) {
        let mut body = Vec::new();
        for index in 0..=random.below(3) {
            let row = format!("{block}.{index}.#");
            body.push(match random.below(3) {
                0 => format!("helper={row}"),
                1 => format!("{block}.{index}={row}"),
                _ => row,
            });
        }
        body.push(format!("~{block}"));
        workflow.push((1 + random.below(4), body));
    }
    workflow
}

fn unrolled(workflow: &WorkflowLoops) -> Vec<WorkflowStatement> {
    let unroll = |(count, body): &(usize, Vec<String>)| unroll_loop(*count, &body.join(" "));
    workflow.iter().flat_map(unroll).collect()
}

/// Adds, removes, replaces or moves a step. Returns whether the run must get to its end.
///
/// It leaves out what the guide names: a rename without a marker, and the removal of one use of a
/// helper.
fn apply_random_change(workflow: &mut WorkflowLoops, random: &mut SeededRng) -> bool {
    let block = random.below(workflow.len());
    let body = &mut workflow[block].1;
    let index = random.below(body.len() - 1);
    let added = ["new=new#", "new#", "helper=new#"][random.below(3)];

    match random.below(5) {
        0 => {
            body.insert(index, added.to_owned());
            return false;
        }
        1 => body.insert(index, format!("+{added}")),
        2 if !body[index].starts_with("helper") => drop(body.remove(index)),
        2 | 3 => {
            body[index].insert(0, '-');
            body.insert(index, format!("+{added}"));
        }
        _ => body.swap(0, index),
    }
    true
}

#[test]
fn a_random_change_of_a_parked_run_repeats_and_skips_no_write() {
    let mut stopped_runs = 0;

    for seed in 0..3_000 {
        let random = &mut SeededRng(seed);
        let mut workflow = random_workflow(random);
        let old = unrolled(&workflow);
        let is_sleep = |index: &usize| matches!(&old[*index], WorkflowStatement::Step(_, row) if row.is_empty());
        let sleeps = Vec::from_iter((0..old.len()).filter(is_sleep));
        let past_turns = 1 + random.below(sleeps.len());
        let mut run = SimulatedRun::parked(&old, sleeps[past_turns - 1] + 1);

        let must_finish = apply_random_change(&mut workflow, random);
        let (_, fault) = run.finish(&unrolled(&workflow));
        let case = format!("seed {seed}: {workflow:?} after {past_turns} turns: {fault:?}");
        if fault.is_some() {
            assert!(!must_finish, "{case}");
            assert_eq!(run.finish(&old).1, None, "the rollback of {case}");
            stopped_runs += 1;
        }

        let added = run.steps.iter().filter(|step| step.added_before.is_some());
        assert!(added.count() <= usize::from(!must_finish), "{case}");
        for line in unrolled(&workflow).iter().filter(|_| must_finish) {
            if let WorkflowStatement::Step(_, row) = line {
                assert!(row.is_empty() || run.rows.contains(row), "{row} of {case}");
            }
        }

        run.rows.sort();
        assert!(run.rows.windows(2).all(|two| two[0] != two[1]), "{case}");
    }
    assert!(stopped_runs > 100, "{stopped_runs}");
}
