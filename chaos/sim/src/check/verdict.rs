//! The result of a check.

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Identifier and name of the invariant.
    pub invariant: String,
    /// Observations that show the violation.
    pub evidence: String,
}

pub(crate) type Verdict = Result<(), Violation>;

pub(crate) fn violated(invariant: &str, evidence: impl Into<String>) -> Verdict {
    Err(Violation {
        invariant: invariant.to_string(),
        evidence: evidence.into(),
    })
}

/// Returns a violation of `invariant` unless `holds` is true.
pub(crate) fn require(holds: bool, invariant: &str, evidence: impl Into<String>) -> Verdict {
    if holds {
        Ok(())
    } else {
        violated(invariant, evidence)
    }
}
