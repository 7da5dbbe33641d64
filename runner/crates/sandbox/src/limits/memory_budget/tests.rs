use tokio::sync::oneshot::Receiver;
use tokio::sync::oneshot::error::TryRecvError;

use super::*;

type Answer = Receiver<Result<(), RunnerMemoryFullError>>;

/// A running job that has taken `bytes`.
fn job(budget: &MemoryBudget, kind: &str, limit: u64, bytes: u64) -> Arc<MemoryHolder> {
    let deadline = monotonic() + Duration::from_secs(3_600);
    let holder = MemoryHolder::new(kind, limit, true, GuestActivity::until(deadline));
    budget.join(&holder);
    budget.state.lock().take(&holder, bytes);
    holder
}

fn state_of(answer: &mut Answer) -> &'static str {
    match answer.try_recv() {
        Ok(Ok(())) => "served",
        Ok(Err(RunnerMemoryFullError)) | Err(TryRecvError::Closed) => "refused",
        Err(TryRecvError::Empty) => "waits",
    }
}

#[test]
fn jobs_that_outgrow_the_budget_together_borrow_in_turn_and_all_finish() {
    let budget = MemoryBudget::new(256);
    let jobs = [(); 3].map(|()| job(&budget, "large", 128, 40));
    let mut answers = jobs.each_ref().map(|job| budget.line_up(job, 88));

    assert_eq!(
        answers.each_mut().map(state_of),
        ["served", "waits", "waits"]
    );
    assert!(budget.has_waiting_job("large") && !budget.has_waiting_job("small"));
    assert!(budget.try_take(&job(&budget, "small", 128, 0), 1));

    budget.leave(&jobs[0]);
    assert_eq!(state_of(&mut answers[1]), "served");
    budget.leave(&jobs[1]);
    assert_eq!(state_of(&mut answers[2]), "served");
    assert!(!budget.has_waiting_job("large"));
}

#[test]
fn a_backlog_that_grows_in_step_leaves_room_for_another_kind() {
    let budget = MemoryBudget::new(512);
    let hogs = [(); 30].map(|()| job(&budget, "hog", 128, 1));
    let mut answers = hogs.each_ref().map(|hog| budget.line_up(hog, 1));
    for _ in 0..100 {
        for (hog, answer) in hogs.iter().zip(&mut answers) {
            if hog.taken() < 100 && matches!(answer.try_recv(), Ok(Ok(()))) {
                *answer = budget.line_up(hog, 1);
            }
        }
    }

    assert!(budget.has_waiting_job("hog"));
    assert!(budget.try_take(&job(&budget, "small", 128, 0), 20));
}

#[test]
fn a_job_with_a_transaction_borrows_first() {
    let budget = MemoryBudget::new(280);
    let jobs = [(); 3].map(|()| job(&budget, "a", 128, 40));
    jobs[2].activity.begin_statement(true);
    jobs[2].activity.end_statement();
    let mut answers = jobs.each_ref().map(|job| budget.line_up(job, 88));

    budget.leave(&jobs[0]);
    assert_eq!(state_of(&mut answers[2]), "served");
    assert_eq!(state_of(&mut answers[1]), "served", "both fit now");

    let late = [(); 2].map(|()| job(&budget, "a", 128, 0));
    late[1].activity.begin_statement(true);
    late[1].activity.end_statement();
    let mut answers = late.each_ref().map(|job| budget.line_up(job, 128));
    budget.leave(&jobs[2]);
    assert_eq!(answers.each_mut().map(state_of), ["waits", "served"]);
}

#[test]
fn a_job_that_needs_nearly_all_waits_for_the_running_ones_and_no_new_one_overtakes_it() {
    let budget = MemoryBudget::new(128);
    let small = job(&budget, "small", 128, 20);
    let large = job(&budget, "large", 128, 1);
    let mut answer = budget.line_up(&large, 114);
    assert_eq!(state_of(&mut answer), "waits");

    let new = job(&budget, "small", 128, 0);
    assert!(!budget.try_take(&new, 1));
    assert!(budget.try_take(&small, 1), "a running job can finish");

    budget.leave(&small);
    assert_eq!(state_of(&mut answer), "served");
}

#[test]
fn if_all_wait_for_each_other_a_job_that_has_sent_nothing_ends() {
    let budget = MemoryBudget::new(128);
    let jobs = [(); 3].map(|()| job(&budget, "a", 128, 20));
    jobs[2].activity.mark_sent();
    let mut answers = jobs.each_ref().map(|job| budget.line_up(job, 80));

    assert_eq!(
        answers.each_mut().map(state_of),
        ["waits", "refused", "waits"]
    );
    budget.leave(&jobs[1]);
    assert_eq!(state_of(&mut answers[0]), "served");
}

#[tokio::test(start_paused = true)]
async fn a_job_that_may_block_the_borrower_shares_the_reserve_or_ends() {
    for (bytes, is_served) in [(60, true), (70, false)] {
        let budget = MemoryBudget::new(256);
        let [borrower, blocker, _other] = [(); 3].map(|()| job(&budget, "a", 128, 40));
        blocker.activity.begin_statement(true);
        blocker.activity.end_statement();
        budget.take(&borrower, 70).await.expect("the reserve");

        borrower.activity.begin_statement(true);
        let began_at = monotonic();
        assert_eq!(budget.take(&blocker, bytes).await.is_ok(), is_served);
        assert!(monotonic() - began_at >= BLOCKED_AFTER);
        assert!(blocker.activity.clock.time_paused() >= BLOCKED_AFTER);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_statement_ends_no_job_that_has_sent_a_request() {
    let budget = MemoryBudget::new(256);
    let [borrower, waiter, _other] = [(); 3].map(|()| job(&budget, "a", 128, 40));
    waiter.activity.mark_sent();
    budget.take(&borrower, 70).await.expect("the reserve");

    borrower.activity.begin_statement(true);
    let finishing = async {
        tokio::time::sleep(SURELY_BLOCKED_AFTER / 2).await;
        budget.leave(&borrower);
    };
    let (taken, ()) = tokio::join!(budget.take(&waiter, 70), finishing);
    assert!(taken.is_ok());
}

#[test]
fn a_small_job_does_not_keep_the_reserve_from_a_large_one() {
    let budget = MemoryBudget::new(128);
    let large = [(); 2].map(|()| job(&budget, "large", 64, 32));
    let small = job(&budget, "small", 64, 0);

    assert_eq!(state_of(&mut budget.line_up(&small, 1)), "served");
    assert_eq!(state_of(&mut budget.line_up(&large[0], 32)), "served");
}

#[test]
fn freed_memory_goes_to_as_many_jobs_of_a_kind_as_can_finish() {
    let budget = MemoryBudget::new(400);
    let ending = job(&budget, "other", 100, 120);
    let jobs = [60, 50, 40, 30].map(|bytes| job(&budget, "a", 100, bytes));
    let borrower = job(&budget, "other", 100, 0);
    assert_eq!(state_of(&mut budget.line_up(&borrower, 100)), "served");
    let mut answers = jobs.each_ref().map(|job| budget.line_up(job, 1));

    // The margin is 37 of these.
    budget.give_back(&ending, 97);
    assert_eq!(
        answers.each_mut().map(state_of),
        ["served", "served", "waits", "waits"]
    );
}

#[tokio::test]
async fn a_background_run_does_not_wait() {
    let budget = MemoryBudget::for_background_runs(100, 400);
    let run = job(&budget, "a", 128, 100);
    assert!(budget.take(&run, 1).await.is_err());
}
