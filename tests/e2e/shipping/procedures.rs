//! The manual's procedures for backups and upgrades, with the commands that the pages have, on a [machine](machine) of their own.
//!
//! No binary of an earlier release is in the tree. So every package has today's binary, and only stored data is that of a release.

use std::collections::BTreeSet;

use self::manual::Manual;

mod backup;
mod jobs;
mod machine;
mod manual;
mod service;
mod shards;
mod upgrade;

/// Makes a test of each function, which fails unless it has run every command of these sections.
macro_rules! procedures {
    ($($module:ident::$test:ident: $sections:expr;)*) => {
        const FOLLOWED: &[&[&str]] = &[$(&$sections),*];
        $(#[test]
        fn $test() {
            let manual = Manual::read();
            $module::$test(&manual);
            manual.assert_followed(&$sections);
        })*
    };
}

procedures! {
    backup::both_backups_of_a_file_restore_its_jobs: ["Back up", "Restore"];
    backup::most_jobs_of_a_damaged_file_are_saved: ["Save jobs from a damaged file"];
    backup::redis_is_restored_under_a_runner_and_keeps_the_jobs: ["Back up Redis", "Restore Redis"];
    backup::half_of_a_write_stays_lost_after_a_crash_of_redis: ["After Redis has crashed"];
    backup::deleted_jobs_come_back_from_a_backup: ["Bring back single jobs from a backup"];
    backup::jobs_move_from_a_file_to_redis: ["Move to another store"];
    shards::the_files_of_all_shards_bring_back_single_jobs_and_restore_all: ["Back up shards", "Bring back jobs of shards"];
    upgrade::a_package_and_a_binary_are_replaced_while_a_job_runs: ["Upgrade one machine"];
    upgrade::runners_on_one_redis_stop_for_an_upgrade_and_go_back_with_the_backup: ["Migrate Redis", "Go back to an earlier version"];
    upgrade::the_stores_of_the_releases_are_upgraded_and_go_back_with_the_backup: ["Back up", "Restore"];
    upgrade::the_package_replaces_a_manual_installation: ["From a manual installation to the package"];
    upgrade::the_layout_of_redis_is_shown: ["Versions of the formats"];
}

#[test]
fn every_section_with_commands_has_a_test() {
    let followed: BTreeSet<&str> = FOLLOWED.concat().into_iter().collect();
    assert_eq!(
        Manual::read().sections(),
        followed,
        "the sections with commands, and those that tests follow"
    );
}
