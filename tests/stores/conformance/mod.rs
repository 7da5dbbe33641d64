//! The conformance suite: what every store does, written against the `Store` trait alone.
//!
//! Each function is one claim. [`conformance!`] makes a test of each for a store with a [`fixture::Fixture`].
//! tests/mutants proves that the suite notices faults.

mod bulk;
mod concurrency;
pub(crate) mod fixture;
mod maintain;
mod model;
mod on_cluster;
mod on_redis;
pub(crate) mod on_sqlite;
mod operate;
mod random;
mod random_keys;
mod records;
pub(crate) mod work;

/// Makes a test of each claim for one store.
macro_rules! conformance {
    ($store:ident, $fixture:ty; $($($area:ident)::+: $($claim:ident)+;)+) => {
        mod $store {
            $(conformance!(@claims $fixture, ($($area)::+): $($claim)+);)+
        }
    };
    (@claims $fixture:ty, $area:tt: $($claim:ident)+) => {
        $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $claim() {
                conformance!(@claim $area $claim)(<$fixture as super::fixture::Fixture>::start().await).await;
            }
        )+
    };
    (@claim ($($area:ident)::+) $claim:ident) => {
        super::$($area)::+::$claim
    };
    ($store:ident, $fixture:ty) => {
        conformance! { $store, $fixture;
            work::enqueue:
                a_job_comes_back_as_it_went_in
                payloads_are_opaque_bytes
                a_payload_of_a_mebibyte_travels_alone
                a_batch_is_taken_whole_or_not_at_all
                what_passes_the_check_is_taken
                what_passes_the_check_is_taken_whatever_is_in_it
                instants_in_the_past_are_kept
                a_past_due_time_neither_is_a_delay_nor_hides_one
                delays_of_a_millisecond_to_a_century_are_exact
                what_was_accepted_a_while_ago_is_due_by_its_acceptance
                an_id_that_exists_is_kept
                replace_takes_the_place_of_a_job_that_waits
                a_replaced_retry_starts_clean
                reschedule_on_conflict_changes_only_the_due_time
                conflicts_of_kind_and_of_refusal_change_nothing
                an_enqueue_that_changes_nothing_makes_no_lane
                what_a_call_does_to_a_job_twice_is_one_event
                one_id_twice_in_a_batch_is_one_job
                generated_ids_and_ids_that_look_like_them_never_collide
                a_queue_is_known_before_its_first_job_runs
                two_namespaces_never_meet;
            work::claim:
                jobs_of_one_millisecond_are_claimed_in_the_order_of_their_enqueue
                a_claim_removes_exactly_what_it_returns
                nothing_is_claimed_before_its_due_time
                looking_ahead_holds_only_what_falls_due_within_reach
                priorities_are_strict_over_all_lanes
                a_retry_keeps_its_priority
                lanes_take_turns
                kinds_take_turns_whatever_their_queues
                a_lane_that_nobody_asks_for_is_left_alone
                a_kind_has_as_many_turns_as_its_weight
                of_a_bounded_kind_no_more_are_claimed_and_no_more_are_waited_for
                no_job_has_more_attempts_than_the_cap
                two_sessions_never_get_the_same_job
                the_jobs_own_attempts_count_before_the_handlers
                tokens_count_up_from_the_first
                a_claim_against_the_rules_is_refused
                sixty_four_lanes_fit_one_claim;
            work::settle:
                a_stale_token_changes_nothing
                a_token_from_before_a_retry_is_stale
                a_settle_whose_reply_was_lost_is_done_again
                a_held_job_given_back_twice_is_done_twice
                a_batch_of_settlements_is_answered_one_by_one
                a_completion_that_is_in_a_call_twice_counts_once
                a_settlement_of_another_lane_is_refused
                retries_snoozes_and_releases_keep_their_place
                a_snooze_and_a_release_use_no_attempt
                a_release_keeps_the_due_time
                a_retry_waits_its_delay
                the_record_tells_the_last_run
                messages_of_any_kind_survive
                history_keeps_the_first_ten_and_the_last_forty
                the_attempts_cap_is_told_to_whoever_asks
                logs_need_the_lease_and_belong_to_their_attempt
                logs_after_a_requeue_come_behind_those_before_it;
            work::commit:
                children_come_with_the_completion
                children_of_any_other_outcome_are_dropped
                a_stale_lease_commits_nothing
                a_commit_whose_reply_was_lost_is_done_again
                one_completion_twice_in_a_batch_commits_once
                a_child_whose_id_exists_is_left_as_it_is
                a_child_with_an_id_like_a_made_one_never_collides
                children_are_claimed_in_their_order
                a_child_wakes_a_runner_that_waits
                a_child_in_a_paused_queue_waits
                two_thousand_children_are_one_step
                effects_against_the_rules_are_refused_and_nothing_is_settled
                a_batch_mixes_settlements_with_and_without_effects
                a_commit_of_another_lane_is_refused
                a_job_that_completes_before_its_cancel_commits
                foreign_data_stops_a_commit_before_it_writes
                one_run_that_is_at_fault_keeps_no_other_from_completing;
            work::steps:
                a_step_commits_once_and_resets_the_attempts
                a_step_in_conflict_does_not_park
                a_step_keeps_the_id_and_is_stored_despite_a_cancel
                a_parked_run_keeps_its_key_and_its_batch
                a_step_and_the_end_of_a_wait_wake_runners
                a_run_stays_the_same_until_it_completes
                a_replace_begins_another_run
                a_summary_is_no_message_and_survives_a_copy;
            records::state_commit:
                state_comes_with_the_completion_and_totals_are_exact
                state_that_changed_since_it_was_read_is_a_conflict
                runs_at_once_keep_a_bucket_within_its_bounds
                a_bucket_may_grow_to_its_bounds_and_not_beyond
                conflicts_in_a_row_wait_longer_each_time
                a_copy_of_a_job_in_conflict_counts_anew
                reads_alone_are_checked_too
                a_version_never_comes_back
                changes_in_a_row_have_versions_of_their_own
                additions_are_exact_to_64_bits
                additions_of_many_jobs_all_count
                changes_of_one_batch_follow_each_other
                state_of_any_other_outcome_or_a_stale_lease_is_dropped
                a_cancelled_job_in_conflict_does_not_come_back
                a_conflict_keeps_place_and_priority;
            records::state:
                operators_see_and_change_state
                buckets_of_two_namespaces_never_meet
                a_copy_brings_state_and_a_repeat_only_what_is_missing;
            work::progress:
                progress_needs_the_lease_and_the_last_word_counts
                progress_of_an_older_attempt_is_not_shown
                progress_of_an_earlier_run_of_the_attempt_is_not_shown
                progress_goes_with_its_job
                a_copy_brings_progress;
            work::heartbeat:
                a_heartbeat_shows_every_session
                a_heartbeat_tells_when_its_lanes_have_something_to_do
                a_session_is_known_by_its_leases_alone;
            work::reclaim:
                every_lease_is_listed
                a_crash_uses_an_attempt_and_keeps_the_place
                a_late_settle_counts_when_nobody_took_the_job_back
                a_session_that_is_back_keeps_its_jobs
                a_reclaim_of_an_old_lease_changes_nothing
                the_third_crash_is_a_poison_pills_last
                crashes_count_in_a_row
                a_crash_in_the_last_attempt_is_the_end
                a_job_that_was_only_held_is_given_back_unharmed
                one_suspect_at_a_time
                a_cancelled_job_does_not_come_back
                an_old_recall_does_not_touch_a_new_lease
                a_dead_letter_of_a_lost_runner_follows_retention;
            work::offer:
                a_beat_that_was_told_is_lost_only_when_the_store_went_back
                a_claim_takes_nothing_from_a_store_that_knows_less
                an_offer_to_a_store_that_has_lost_nothing_changes_nothing
                a_job_whose_lease_is_lost_is_leased_again
                a_lost_job_is_made_again_as_it_was
                a_lost_job_whose_number_is_anothers_gets_a_new_one
                each_job_that_is_made_again_has_a_place_of_its_own
                a_lease_that_is_put_back_brings_its_crashes
                crashes_that_were_forgiven_do_not_come_back_with_old_data
                what_is_somebody_elses_by_now_stays_as_it_is
                what_was_restored_ends_like_any_other
                one_job_offered_twice_in_a_batch_is_one
                offers_against_the_rules_are_refused
                a_lost_outbox_row_gets_one_job
                a_full_batch_of_offers_is_one_step;
            work::retention:
                an_age_of_zero_keeps_nothing
                a_count_keeps_the_newest
                a_limit_in_bytes_keeps_the_newest
                a_call_with_different_memories_of_ids_keeps_the_limit_of_the_kind
                prune_removes_what_is_over_its_age_and_only_that
                prune_says_when_there_will_be_something_to_remove
                prune_leaves_other_namespaces_alone
                prune_never_touches_a_job_that_came_back
                a_finished_id_is_remembered_after_its_record
                ids_that_need_no_memory_take_none_of_others
                the_memory_of_ids_is_bounded_in_bytes
                dead_letters_without_a_cap_all_stay
                a_deleted_job_leaves_nothing_to_count;
            work::retention_bytes:
                logs_and_journals_count_in_the_bytes_however_a_job_ends
                all_attempts_count_also_after_a_requeue_and_an_edit
                a_copied_journal_counts_once_for_its_finished_job
                logs_and_journals_go_in_the_step_that_removes_their_job
                one_large_job_pushes_out_many_small_ones_at_once
                a_job_over_the_limit_by_itself_loses_its_logs_and_journals_and_nothing_else
                jobs_with_and_without_a_key_share_the_limits_of_their_kind;
            work::retention_dead:
                of_ten_thousand_and_fifty_dead_letters_fifty_are_over_the_cap_and_counted
                dead_letters_that_a_limit_takes_are_counted_for_ever_and_no_others
                a_limit_of_one_kind_takes_nothing_of_the_others_in_its_queue;
            operate::change:
                cancel_ends_what_has_not_ended
                requeue_brings_back_what_has_ended
                a_requeued_poison_pill_starts_clean
                requeued_jobs_are_due_in_the_order_of_the_request
                requeue_of_many_leaves_none_in_limbo
                reschedule_moves_what_waits
                a_rescheduled_retry_keeps_its_attempts
                delete_spares_what_runs
                what_is_for_dead_letters_spares_what_was_requeued_since
                held_jobs_answer_to_operators
                the_history_names_who_made_a_change
                the_history_names_who_cancels_a_running_job;
            records::tokens:
                a_token_is_kept_until_it_is_revoked
                a_thousand_tokens_are_the_most
                a_copy_brings_tokens_and_a_later_one_no_revoked_ones;
            records::canaries:
                the_record_of_canaries_changes_once_from_each_version
                a_heartbeat_tells_the_version_of_the_canaries
                a_journal_needs_the_lease_and_goes_with_its_job;
            records::schedules:
                a_schedule_and_its_jobs_change_in_one_step
                a_job_that_has_started_stays_when_its_schedule_goes
                a_prefetched_job_of_a_schedule_is_recalled_first
                a_change_that_comes_too_late_is_not_made
                a_heartbeat_tells_when_a_schedule_wants_to_be_looked_after
                a_time_without_runners_is_known
                changes_of_schedules_against_the_rules_are_refused
                ten_thousand_schedules_are_listed_and_there_is_a_limit;
            work::keys:
                jobs_of_an_ordering_key_run_one_at_a_time_in_order
                a_job_that_has_run_keeps_its_ordering_key_until_its_end
                a_job_that_never_ran_holds_no_key
                a_dead_letter_lets_the_next_job_go_or_keeps_the_key
                a_crash_keeps_the_key_and_frees_the_place
                a_job_that_comes_while_another_runs_waits
                limits_of_a_key_hold_for_each_key
                limits_of_a_kind_hold_over_all_queues
                a_rate_spreads_starts
                what_leaves_a_line_frees_it
                many_jobs_behind_a_key_are_in_nobodys_way
                a_blocked_job_says_who_goes_first
                a_claimed_job_may_get_a_key
                a_lost_job_gets_its_key_back
                other_limits_hold_at_once
                payloads_say_nothing_of_keys
                keys_against_the_rules_are_refused;
            work::batches:
                a_job_comes_after_all_of_its_batch
                batches_of_one_name_follow_each_other;
            operate::edit:
                an_edit_changes_the_payload_and_nothing_else
                an_edited_job_keeps_its_place_in_its_ordering_key
                an_edited_job_keeps_its_batch_and_the_key_from_its_payload
                retention_counts_the_bytes_of_an_edited_job
                an_edit_finds_a_job_whose_id_a_newer_one_has
                an_edit_puts_a_job_into_the_scope_of_its_editor
                an_edit_against_the_rules_changes_nothing
                an_edit_and_a_release_recall_a_prefetched_job_and_leave_a_running_one
                the_marks_of_a_job_outlast_its_history_and_go_with_a_replace;
            operate::hidden:
                a_requeue_stores_the_last_completion_however_long_the_history
                a_requeue_after_version_0_3_begins_a_new_life_if_a_completion_may_be_dropped
                the_facts_leave_an_edit_all_the_room_for_metadata
                a_requeue_changes_nothing_else_in_a_record
                a_completion_stores_that_its_result_was_not_kept
                a_copy_keeps_the_facts_of_a_job;
            operate::batches:
                a_batch_shows_its_state_its_numbers_and_its_last_jobs
                a_batch_is_deleted_only_without_open_members_and_last_jobs
                every_batch_is_listed_once_whatever_the_page;
            operate::keys:
                a_key_shows_its_backlog_its_first_job_and_what_that_waits_for
                many_keys_hide_no_held_key_and_no_long_backlog;
            operate::id_until:
                a_job_says_how_long_its_id_is_taken
                a_job_is_put_off_so_long_and_no_longer;
            random_keys:
                random_steps_exceed_no_limit_and_leave_nothing;
            records::minutes:
                runs_of_all_sessions_are_added_up_and_a_repeat_adds_nothing
                of_many_kinds_in_a_minute_the_last_are_counted_together
                counts_of_old_minutes_go
                viewers_share_a_reading_and_earlier_minutes_are_read_once
                a_report_against_the_rules_is_refused;
            operate::queues:
                a_paused_queue_is_left_alone
                pause_recalls_what_is_held
                purge_deletes_what_waits_and_nothing_else
                purge_recalls_what_is_held
                a_purge_by_steps_leaves_what_came_after_the_first;
            operate::removal:
                a_purge_unblocks_none_of_its_jobs;
            operate::ids:
                an_id_is_its_jobs_until_some_time_after_its_end
                a_job_whose_id_a_newer_one_has_is_found_by_its_record
                an_id_without_a_record_is_told_and_freed
                a_chain_of_jobs_goes_on_under_its_ids
                a_job_that_is_left_out_is_told_in_the_history
                ids_that_clients_made_are_forgotten_before_chosen_ones
                the_memory_of_ids_is_that_of_the_store;
            operate::list:
                every_job_is_listed_once_whatever_the_page
                filters_leave_out_what_does_not_fit
                waiting_jobs_are_listed_by_due_time_and_finished_ones_newest_first
                a_listing_misses_nothing_that_stays
                lanes_of_any_size_are_listed_in_one_order
                a_bad_cursor_or_limit_is_refused
                large_records_make_short_pages
                find_answers_for_every_queue
                hundreds_of_lanes_are_counted_and_listed
                counts_follow_every_step;
            maintain::damage:
                an_entry_without_a_record_goes_to_the_orphans
                an_impossible_due_time_is_quarantined_and_never_run
                foreign_data_under_our_names_stops_a_call_before_it_writes
                a_lost_record_under_a_lease_harms_nobody_else
                an_entry_that_names_another_lane_s_job_is_set_aside_and_shown;
            work::keys_from:
                a_job_that_is_claimed_for_its_key_has_not_started;
            work::lanes:
                queues_at_rest_leave_the_way_and_are_found_all_the_same
                a_claim_tells_what_it_has_left_in_each_lane;
            maintain::doctor:
                a_store_in_use_has_no_findings
                an_examination_measures_and_changes_nothing
                what_moves_is_never_reported
                an_entry_without_a_record_is_found_and_mended
                a_record_lost_under_a_lease_is_found_and_mended
                what_an_operator_did_by_hand_is_no_damage;
            maintain::copy:
                a_copy_is_what_it_was
                a_copy_there_and_back_is_what_it_was
                a_repeated_copy_brings_only_what_is_missing
                what_a_complete_copy_brought_does_not_come_back
                a_copy_keeps_the_order_behind_what_is_there
                an_id_that_exists_is_left_alone
                what_a_lost_runner_had_is_taken_back
                a_copy_writes_only_over_what_it_has_seen
                an_import_against_the_rules_is_refused;
            maintain::copy_again:
                what_has_gone_on_in_the_source_goes_on_in_the_copy
                what_was_done_elsewhere_comes_back
                a_source_that_is_another_one_now_is_told_by_its_jobs
                an_id_that_its_job_has_left_is_free_for_one_that_comes
                a_job_keeps_its_own_id_when_a_newer_one_has_it
                what_a_backup_has_and_may_have_run_is_not_run_again;
            work::subscriber:
                what_makes_a_job_claimable_earlier_wakes
                a_backlog_wakes_nobody
                a_recall_wakes_its_session;
            model:
                every_step_agrees_with_the_model_1
                every_step_agrees_with_the_model_2
                every_step_agrees_with_the_model_3
                every_step_agrees_with_the_model_4;
            bulk:
                a_backlog_of_many_batches_is_claimed_in_order
                operators_verbs_take_thousands_at_once
                a_lost_runner_with_thousands_of_jobs_is_no_burden;
        }
    };
}

conformance!(
    redis,
    crate::conformance::on_redis::redis_fixture::RedisFixture
);
conformance!(
    sqlite,
    crate::conformance::on_sqlite::sqlite_fixture::SqliteFixture
);
#[cfg(feature = "cluster")]
conformance!(
    one_shard,
    crate::conformance::on_cluster::cluster_fixture::ClusterFixture<1>
);
#[cfg(feature = "cluster")]
conformance!(
    three_shards,
    crate::conformance::on_cluster::cluster_fixture::ClusterFixture<3>
);

/// Runs of the model for as long as `make soak` asks.
mod soak {
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "it takes as long as it is told to: make soak"]
    async fn redis() {
        super::model::soak::<crate::conformance::on_redis::redis_fixture::RedisFixture>("redis")
            .await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "it takes as long as it is told to: make soak"]
    async fn sqlite() {
        super::model::soak::<crate::conformance::on_sqlite::sqlite_fixture::SqliteFixture>(
            "sqlite",
        )
        .await;
    }
}
