//! Time-based one-time codes (RFC 6238), with the parameters that every authenticator app supports.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use totp_rs::{Builder, Secret};
use types::Timestamp;

/// The greatest distance, in time steps of 30 seconds, between two codes that are valid at the same moment.
const STEPS_VALID: u64 = 2;

/// The key that a user's authenticator app shares with the cluster.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct CodeKey(pub [u8; 20]);

impl CodeKey {
    /// Returns the key in Base32, the form in which a user enters it in an authenticator app.
    pub fn to_base32(self) -> String {
        Secret::from(self.0).to_base32()
    }

    /// Checks a code, and returns the number of the 30-second time step to which it belongs. Returns `None` unless that
    /// is the step of `now` or an adjacent one, and is later than `last_step`, the last one that the user has used.
    pub fn step_of(self, code: &str, now: Timestamp, last_step: u64) -> Option<u64> {
        // Apps show a code as two groups of digits, so users may type a blank.
        let code: String = code.split_whitespace().collect();
        // The defaults are SHA-1, six digits, steps of 30 seconds, and one step of tolerance.
        let totp = Builder::new().with_secret(self.0).build().ok()?;
        totp.check(&code, u64::try_from(now.seconds).ok()?).filter(|step| *step > last_step)
    }
}

/// The time step of the last code that this node has accepted for each user, keyed by the ID of the user's login
/// secret. It keeps a code from being used twice while the cluster has no quorum to record its use.
#[derive(Default)]
pub struct UsedSteps(HashMap<u64, u64>);

impl UsedSteps {
    /// Records that a user's code for the time step `step` has been used. Returns false if that code, or a later one,
    /// was used before.
    pub fn claim(&mut self, secret: u64, step: u64) -> bool {
        self.0.retain(|_, last| *last + STEPS_VALID >= step);
        let last = self.0.entry(secret).or_default();
        let is_new = step > *last;
        *last = step.max(*last);
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: CodeKey = CodeKey(*b"12345678901234567890");

    fn step_of(code: &str, seconds: i64, last_step: u64) -> Option<u64> {
        KEY.step_of(code, Timestamp { seconds, nanoseconds: 0 }, last_step)
    }

    #[test]
    fn codes_are_those_of_rfc_6238() {
        assert_eq!(KEY.to_base32(), "GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ");
        assert_eq!(step_of("287082", 59, 0), Some(1));
        assert_eq!(step_of("081 804", 1_111_111_109, 0), Some(0x0235_23EC));
        assert_eq!(step_of("005924", 1_234_567_890, 0), Some(0x0273_EF07));
        for wrong in ["", "287083", "28708", "2870820", "28708é"] {
            assert_eq!(step_of(wrong, 59, 0), None, "{wrong}");
        }
    }

    #[test]
    fn code_is_valid_once_and_for_one_step_each_way() {
        let is_valid = |offset: i64| step_of("005924", 1_234_567_890 + offset, 0).is_some();
        assert_eq!([-31, -30, 59, 60].map(is_valid), [false, true, true, false]);
        assert_eq!(step_of("287082", 59, 1), None);

        let mut used = UsedSteps::default();
        let claims = [(7, 100), (7, 100), (7, 99), (8, 102), (7, 100), (7, 101)];
        assert_eq!(claims.map(|(secret, step)| used.claim(secret, step)), [true, false, false, true, false, true]);
        assert!(used.claim(9, 200));
        assert_eq!(used.0.len(), 1);
    }
}
