//! Time-based one-time codes (RFC 6238), with the parameters that every authenticator app supports.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use totp_rs::{Builder, Secret};
use types::Timestamp;

/// The most steps between two codes that are valid at the same time.
const STEPS_VALID: u64 = 2;

/// The key that a user's authenticator app shares with the cluster.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct CodeKey(pub [u8; 20]);

impl CodeKey {
    /// Returns the form in which the key is entered in an app.
    pub fn to_base32(self) -> String {
        Secret::from(self.0).to_base32()
    }

    /// Returns the time step of a code, if it is that of `now` or next to it, and later than `last_step`.
    pub fn step_of(self, code: &str, now: Timestamp, last_step: u64) -> Option<u64> {
        // Apps show a code in two groups.
        let code: String = code.split_whitespace().collect();
        // The defaults are SHA-1, six digits, steps of 30 seconds, and one step of tolerance.
        let totp = Builder::new().with_secret(self.0).build().ok()?;
        totp.check(&code, u64::try_from(now.seconds).ok()?).filter(|step| *step > last_step)
    }
}

/// The last step that this node has accepted for each login secret. It prevents a replay while nothing can be committed.
#[derive(Default)]
pub struct UsedSteps(HashMap<u64, u64>);

impl UsedSteps {
    /// Records a step. Returns false if it, or a later one, has been used.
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
