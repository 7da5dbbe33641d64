//! A sequential test of whether a candidate is worse than the stable version. It stays valid however often it is evaluated.
//!
//! A candidate runs a random share `s` of the jobs. If it is no worse, each failure is the candidate's with probability `s` at
//! most, however the overall failure rate varies. Of `n` failures, `x` were the candidate's. [`evidence`] is the likelihood
//! ratio of that result: a probability above `s` against `s`, averaged over all higher probabilities. For a candidate that is
//! no worse, the chance that the ratio ever exceeds 1/α is at most α (arXiv 2011.03567, restricted to shares above `s`).

use statrs::function::beta::{beta_reg, ln_beta};

/// The logarithm of the evidence.
pub(super) fn evidence(of_candidate: u64, all: u64, share: f64) -> f64 {
    if all == 0 || share <= 0.0 || share >= 1.0 {
        return 0.0;
    }
    let (x, n) = (of_candidate as f64, all as f64);
    // The beta prior: centred on the share, with the weight of ten failures.
    let (a, b) = (10.0 * share, 10.0 * (1.0 - share));
    // The log of the probability that a Beta(`a`, `b`) variable exceeds the share. The probability is 0 for a candidate that is
    // much better.
    let above = |a: f64, b: f64| beta_reg(b, a, 1.0 - share).ln();
    let likelihood =
        ln_beta(a + x, b + n - x) - ln_beta(a, b) + above(a + x, b + n - x) - above(a, b);
    likelihood - x * share.ln() - (n - x) * (1.0 - share).ln()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn five_failures_of_a_tenth_of_the_jobs_say_enough_and_even_ones_say_nothing() {
        assert!(evidence(5, 5, 0.1).exp() > 125.0);
        assert!(evidence(4, 4, 0.1).exp() < 100.0);
        assert!(evidence(3, 3, 0.01).exp() > 125.0);
        assert!(evidence(100, 1_000, 0.1) < 0.0);
        assert!(evidence(0, 1_000_000, 0.1) < 0.0, "a better one");
        assert!(evidence(200, 1_000, 0.1) > 10.0);
        assert_eq!((evidence(0, 0, 0.1), evidence(5, 5, 1.0)), (0.0, 0.0));
    }
}
