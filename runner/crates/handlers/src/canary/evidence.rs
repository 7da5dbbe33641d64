//! A sequential test of whether a candidate is worse than the stable version. It stays valid however often it is evaluated.
//!
//! A candidate runs a random share `s` of the jobs. If it is no worse, each failure is the candidate's with probability `s` at
//! most, however the overall failure rate varies. Of `n` failures, `x` were the candidate's. [`log_evidence`] is the likelihood
//! ratio of that result: a probability above `s` against `s`, averaged over all higher probabilities. For a candidate that is
//! no worse, the chance that the ratio ever exceeds 1/α is at most α (arXiv 2011.03567, restricted to shares above `s`).

use statrs::function::beta::{beta_reg, ln_beta};

/// The weight of the beta prior, in failures.
const PRIOR_WEIGHT: f64 = 10.0;

/// The logarithm of the evidence that a candidate with this share of the jobs is worse.
pub(super) fn log_evidence(candidate_failures: u64, all_failures: u64, share: f64) -> f64 {
    if all_failures == 0 || share <= 0.0 || share >= 1.0 {
        return 0.0;
    }

    let x = candidate_failures as f64;
    let n = all_failures as f64;

    // The beta prior is centred on the share.
    let prior_a = PRIOR_WEIGHT * share;
    let prior_b = PRIOR_WEIGHT * (1.0 - share);
    let posterior_a = prior_a + x;
    let posterior_b = prior_b + n - x;

    // The log of the probability that a Beta(`a`, `b`) variable exceeds the share. The probability
    // is 0 for a candidate that is much better.
    let ln_above_share = |a: f64, b: f64| beta_reg(b, a, 1.0 - share).ln();
    let ln_likelihood = ln_beta(posterior_a, posterior_b) - ln_beta(prior_a, prior_b)
        + ln_above_share(posterior_a, posterior_b)
        - ln_above_share(prior_a, prior_b);

    ln_likelihood - x * share.ln() - (n - x) * (1.0 - share).ln()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evidence_is_strong_only_if_failures_exceed_the_candidates_share() {
        assert!(log_evidence(5, 5, 0.1).exp() > 125.0);
        assert!(log_evidence(4, 4, 0.1).exp() < 100.0);
        assert!(log_evidence(3, 3, 0.01).exp() > 125.0);
        assert!(log_evidence(100, 1_000, 0.1) < 0.0);
        assert!(log_evidence(0, 1_000_000, 0.1) < 0.0, "a better one");
        assert!(log_evidence(200, 1_000, 0.1) > 10.0);
        assert_eq!(
            (log_evidence(0, 0, 0.1), log_evidence(5, 5, 1.0)),
            (0.0, 0.0)
        );
    }
}
