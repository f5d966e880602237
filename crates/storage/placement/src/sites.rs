//! Chooses the sites that receive the copies of a snapshot (docs/protocols/protection-backups.md#independent-copies).

use types::Distinct;

/// The labels of a site or node. An empty label is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FailureDomain<'a> {
    /// The operator.
    pub organization: &'a str,
    /// The physical location.
    pub location: &'a str,
}

/// Why a site cannot take a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SiteConflict {
    /// It lacks the label with this name, so nothing shows that it differs.
    Unlabeled(&'static str),
    /// It shares the label with this name.
    Same(&'static str),
}

impl FailureDomain<'_> {
    /// Returns why a site with these labels is not independent of `others`, if it is not. Case is ignored.
    pub fn conflict(&self, distinct: Distinct, others: &[FailureDomain<'_>]) -> Option<SiteConflict> {
        let check = |name, own: &str, others: Vec<&str>| {
            if own.is_empty() {
                return Some(SiteConflict::Unlabeled(name));
            }
            others.iter().any(|other| other.eq_ignore_ascii_case(own)).then_some(SiteConflict::Same(name))
        };
        let organization =
            || check("organization", self.organization, others.iter().map(|other| other.organization).collect());
        let location = || check("location", self.location, others.iter().map(|other| other.location).collect());
        distinct.organization.then(organization).flatten().or_else(|| distinct.location.then(location).flatten())
    }
}

/// Returns the indices of up to `wanted` candidates that are independent of each other and of `taken`, which are the
/// holders of the original and of the other copies.
///
/// The result is as long as possible, and among those prefers earlier candidates. It takes up to 2ⁿ steps for n of them.
pub fn choose_sites<'a>(
    distinct: Distinct,
    taken: &[FailureDomain<'a>],
    candidates: &[FailureDomain<'a>],
    wanted: usize,
) -> Vec<usize> {
    let Some((first, rest)) = candidates.split_first().filter(|_| wanted > 0) else { return Vec::new() };
    let among_rest = |taken: &[FailureDomain<'a>], wanted: usize| -> Vec<usize> {
        choose_sites(distinct, taken, rest, wanted).into_iter().map(|index| index + 1).collect()
    };
    let without = among_rest(taken, wanted);
    if first.conflict(distinct, taken).is_some() {
        return without;
    }
    let with = [vec![0], among_rest(&[taken, std::slice::from_ref(first)].concat(), wanted - 1)].concat();
    if with.len() >= without.len() { with } else { without }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses words of the form `organization/location`.
    fn domains(text: &str) -> Vec<FailureDomain<'_>> {
        let pairs = text.split_whitespace().map(|word| word.split_once('/').unwrap());
        pairs.map(|(organization, location)| FailureDomain { organization, location }).collect()
    }

    #[test]
    fn chooses_independent_sites_in_order_of_preference() {
        type Case = (bool, bool, &'static str, &'static str, usize, &'static [usize]);
        let table: [Case; 9] = [
            (false, false, "x/1", "x/1 / x/1", 2, &[0, 1]),
            (true, false, "x/1", "x/2 y/1 y/3 z/1", 3, &[1, 3]),
            (false, true, "x/1 x/2", "y/2 x/3 y/3 x/4", 2, &[1, 3]),
            (true, true, "x/1", "x/2 y/1 y/2 z/2 z/3", 2, &[2, 4]),
            // The preferred site would rule out both others.
            (true, true, "/", "x/1 x/2 y/1", 2, &[1, 2]),
            (true, true, "/", "x/1 x/2 y/1", 1, &[0]),
            (true, true, "/", "x/ /1 y/2", 2, &[2]),
            (true, false, "Acme/", "acme/1", 1, &[]),
            (true, true, "x/1", "y/2", 0, &[]),
        ];
        for (organization, location, taken, candidates, wanted, expected) in table {
            let distinct = Distinct { organization, location };
            let chosen = choose_sites(distinct, &domains(taken), &domains(candidates), wanted);
            assert_eq!(chosen, expected, "{distinct:?}: {candidates} besides {taken}");
        }
    }
}
