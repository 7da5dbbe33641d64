//! Runs `hourhand store copy`, and compares its answer and its target with the model.

use std::collections::BTreeSet;

use hourhand_core::job::JobState;
use serde_json::Value;

use super::contents::{Contents, IDS, Job, What};
use super::expected::Expected;
use super::model::{Merge, Prefer};
use super::place::Backup;
use super::rules::Rule;
use super::work::KEYS;
use super::world::{SIDES, World};
use super::{order, restore};
use hourhand_harness::doctor::assert_healthy;
use hourhand_harness::output::text;

const REFUSED: i32 = 4;

struct Answer {
    code: i32,
    /// `Null` if it has printed none.
    json: Value,
    stderr: String,
}

impl World {
    /// Copies a store to the other one. Mostly decides conflicts with `--prefer`. Returns whether a copy was made.
    pub async fn copy(&mut self, from: usize) -> bool {
        let prefer = if self.rng.percent(50) {
            Prefer::Source
        } else {
            Prefer::Target
        };
        let (at_once, at_all) = (self.rng.percent(10), self.rng.percent(85));
        !at_once && self.try_copy(from, None).await
            || (at_once || at_all) && self.try_copy(from, Some(prefer)).await
    }

    async fn try_copy(&mut self, from: usize, prefer: Option<Prefer>) -> bool {
        let to = 1 - from;
        let flags: &[&str] = match prefer {
            None => &[],
            Some(Prefer::Source) => &["--prefer", "source"],
            Some(Prefer::Target) => &["--prefer", "target"],
        };
        self.diary.push(format!(
            "copy {} to {} {}",
            SIDES[from],
            SIDES[to],
            flags.join(" ")
        ));
        let place = &mut self.places[from];
        place.contents.read_kept_ids(&*place.store, IDS).await;
        let [source, mut before] = [from, to].map(|side| self.places[side].contents.clone());
        let missing = source
            .jobs
            .iter()
            .filter(|(serial, job)| job.waits() && !before.jobs.contains_key(serial));
        let ids: Vec<&str> = missing.map(|(_, job)| job.id()).chain(IDS).collect();
        before.read_kept_ids(&*self.places[to].store, ids).await;
        let completed = self.places[to].completed.clone();
        let last_copy = std::mem::take(&mut self.last_copy);
        let merge = Merge::new(&source, &before, &completed, &last_copy, prefer);
        let answer = self
            .carry_out(&self.places[from].url(), to, flags, &merge.expected)
            .await;
        let still = Contents::read(&*self.places[from].store).await;
        assert!(
            still == source.as_read(),
            "the source has changed: {:?}",
            source.differences(&still)
        );
        if answer.code == REFUSED {
            let conflicts = [
                Rule::Conflict,
                Rule::TwoWaitWithOneId,
                Rule::LaterJobUsedTheId,
            ];
            let decided = merge
                .expected
                .rules
                .iter()
                .filter(|(rule, _)| conflicts.contains(rule));
            decided.for_each(|(rule, what)| self.hits.add(*rule, *what));
            self.last_copy = last_copy;
            return false;
        }
        let after = self.places[to].contents.clone();
        merge
            .disputed
            .iter()
            .for_each(|serial| self.ledger.note(*serial, after.jobs.get(serial)));
        if prefer.is_some() {
            before
                .batches
                .keys()
                .for_each(|batch| self.ledger.stop_counting(Some(batch)));
        }
        self.ledger.check(&after, &mut self.hits);
        order::check_ids(&source, &before, &after);
        for id in merge.ids_to_remember() {
            let is_taken = after.kept_ids.contains_key(id)
                || after.jobs.values().any(|job| job.waits() && job.id() == id);
            assert!(
                is_taken,
                "the source remembers {id}, and it is free in the target"
            );
            self.hits.add(Rule::IdIsRemembered, What::Job);
        }
        for key in KEYS {
            order::check_merged_line(
                key,
                &source,
                &before,
                &after,
                &self.copied_jobs,
                &self.copied_places[from],
            );
            let mut disputed = merge
                .disputed
                .iter()
                .filter_map(|serial| source.jobs.get(serial));
            let is_disputed = disputed.any(|job| job.ordering_key() == Some(key));
            self.mixed_keys
                .extend((is_disputed || merge.has_own_jobs(key)).then_some(key));
            if !self.mixed_keys.contains(key) && order::check_same_line(key, &source, &after) {
                self.hits.add(Rule::OrderOfKey, What::Job);
            }
        }
        self.copied_jobs.extend(source.jobs.keys());
        self.copied_places[from].note(&source, &before, &after);
        self.last_copy = merge.done(&after);
        true
    }

    /// Copies a backup into the store that it was made from.
    pub async fn restore(&mut self, backup: &Backup, side: usize) {
        self.diary
            .push(format!("copy the backup to {}", SIDES[side]));
        let mut before = self.places[side].contents.clone();
        before
            .read_kept_ids(
                &*self.places[side].store,
                backup.contents.jobs.values().map(Job::id),
            )
            .await;
        let mut other = Contents::default();
        other
            .read_kept_ids(
                &*self.places[1 - side].store,
                backup.contents.jobs.values().map(Job::id),
            )
            .await;
        let expected = restore::expected(&backup.contents, &before);
        let answer = self
            .carry_out(&backup.test_store.url(), side, &[], &expected)
            .await;
        self.step += 1;
        let after = &mut self.places[side].contents;
        for (serial, job) in backup
            .contents
            .jobs
            .iter()
            .filter(|(serial, _)| restore::is_missing(**serial, &before))
        {
            let Some(restored) = after.jobs.get_mut(serial) else {
                let may_have_ended = !job.waits() || before.knows_id(job.id());
                assert!(
                    may_have_ended || answer.code == 1,
                    "j{serial} is left out with exit code 0"
                );
                continue;
            };
            if restored.view.state == JobState::Dead && job.waits() {
                restored.change = self.step;
            }
            if !restored.waits() && other.kept_ids.contains_key(job.id()) {
                self.last_copy.ended_apart.insert(*serial);
            }
            self.last_copy.restored.insert(*serial);
            self.ledger.forget(*serial);
            self.ledger.stop_counting(job.batch());
            self.mixed_keys.extend(
                KEYS.into_iter()
                    .filter(|key| job.ordering_key() == Some(key)),
            );
        }
        order::check_ids(&backup.contents, &before, after);
    }

    /// Runs a copy, at times with a dry run before it and a repeat after it. Notes the contents of its target.
    async fn carry_out(
        &mut self,
        from: &str,
        to: usize,
        flags: &[&str],
        expected: &Expected,
    ) -> Answer {
        let unchanged = self.fingerprint();
        let dry_run = self
            .rng
            .percent(20)
            .then(|| self.command(from, to, &[flags, &["--dry-run"]].concat()));
        assert_same(&unchanged, &self.fingerprint(), "a dry run");
        let answer = self.command(from, to, flags);
        let codes = &expected.exit_codes;
        assert!(
            codes.contains(&answer.code),
            "exit code {}, expected {codes:?} for {:?}",
            answer.code,
            expected.named
        );
        if let Some(mut dry_run) = dry_run {
            dry_run
                .json
                .as_object_mut()
                .map(|json| json.remove("changes"));
            assert_eq!(
                (dry_run.code, &dry_run.json),
                (answer.code, &answer.json),
                "the dry run, and the copy"
            );
        }
        for name in &expected.named {
            assert!(answer.stderr.contains(name), "{name} is not named");
        }
        if answer.code == REFUSED {
            assert_same(&unchanged, &self.fingerprint(), "a refused copy");
            return answer;
        }
        let left_out = answer.json["left_out"]
            .as_array()
            .expect("what was left out");
        assert_eq!(
            answer.code,
            i32::from(!left_out.is_empty()),
            "the exit code with {left_out:?}"
        );
        let mut after = Contents::read(&*self.places[to].store).await;
        self.note_contents(to, after.clone());
        expected.check(&mut after);
        expected
            .rules
            .iter()
            .for_each(|(rule, what)| self.hits.add(*rule, *what));
        assert_healthy(self.here.command(&["--store", &self.places[to].url()]));
        if self.rng.percent(25) {
            let again = self.command(from, to, flags);
            assert!(
                again.code <= answer.code,
                "exit code {} of a repeated copy",
                again.code
            );
            assert_eq!(
                ["copied", "renewed", "gone"].map(|key| &again.json[key]),
                [0; 3],
                "a repeated copy"
            );
            let repeated = Contents::read(&*self.places[to].store).await;
            assert!(
                repeated == after.as_read(),
                "a repeated copy has changed {:?}",
                after.differences(&repeated)
            );
        }
        self.places[to].contents = after;
        answer
    }

    fn fingerprint(&self) -> BTreeSet<String> {
        let lines = self.places.iter().zip(SIDES).flat_map(|(place, side)| {
            place
                .fingerprint()
                .into_iter()
                .map(move |line| format!("{side} {line}"))
        });
        lines.collect()
    }

    fn command(&mut self, from: &str, to: usize, flags: &[&str]) -> Answer {
        let args = [
            "store",
            "copy",
            "--from",
            from,
            "--to",
            &self.places[to].url(),
            "--json",
        ];
        let output = self.here.run(&[&args, flags].concat());
        let (code, stderr) = (
            output.status.code().expect("an exit code"),
            text(&output.stderr),
        );
        let json = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
        self.diary
            .push(format!("  {flags:?}: exit code {code} {json} {stderr:?}"));
        Answer { code, json, stderr }
    }
}

#[track_caller]
fn assert_same(before: &BTreeSet<String>, after: &BTreeSet<String>, what: &str) {
    let written: Vec<_> = before.symmetric_difference(after).collect();
    assert!(written.is_empty(), "{what} has written: {written:#?}");
}
