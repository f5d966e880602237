use std::time::Duration;

use types::{Constraint, DiskClass, Labels, Rank};

use crate::{Failure, InvalidMessage, Numbered as _, duration, duration_message, invalid_setting, v1};

/// The locations, or the organizations, that a constraint may list.
const NAMES_MAX: usize = 256;

impl From<Labels> for v1::NodeLabels {
    fn from(Labels { organization, location, rank, building, power }: Labels) -> Self {
        Self {
            organization: Some(organization),
            location: Some(location),
            rank: rank.number(),
            building: building.number(),
            power: power.number(),
        }
    }
}

impl v1::NodeLabels {
    /// Returns `base` with the fields that this message sets.
    pub fn applied_to(self, base: Labels) -> Result<Labels, Failure> {
        let labels = Labels {
            organization: self.organization.unwrap_or(base.organization),
            location: self.location.unwrap_or(base.location),
            rank: rank_or("rank", self.rank, base.rank)?,
            building: rank_or("building", self.building, base.building)?,
            power: rank_or("power", self.power, base.power)?,
        };
        labels.check().map_err(invalid_setting)?;
        Ok(labels)
    }
}

impl From<Constraint> for v1::PlacementConstraint {
    fn from(Constraint { rank, locations, organizations, max_distance_us, class }: Constraint) -> Self {
        let locations = Vec::from_iter(locations);
        let organizations = Vec::from_iter(organizations);
        let max_distance = max_distance_us.map(|micros| duration_message(Duration::from_micros(micros)));
        let disk_class = class.map(|class| class.to_string());
        Self { rank: rank.number(), locations, organizations, max_distance, disk_class }
    }
}

impl TryFrom<v1::PlacementConstraint> for Constraint {
    type Error = Failure;

    fn try_from(message: v1::PlacementConstraint) -> Result<Self, Failure> {
        let v1::PlacementConstraint { rank, locations, organizations, max_distance, disk_class } = message;
        let max_distance = duration("max_distance", max_distance)?;
        for (field, names) in [("locations", &locations), ("organizations", &organizations)] {
            if names.len() > NAMES_MAX {
                return Err(InvalidMessage::Range { field, value: names.len() as u64 }.into());
            }
            names.iter().try_for_each(|name| Labels::check_name(name)).map_err(invalid_setting)?;
        }
        Ok(Self {
            rank: rank_or("rank", rank, Rank::C)?,
            locations: locations.into_iter().collect(),
            organizations: organizations.into_iter().collect(),
            max_distance_us: max_distance.map(|limit| u64::try_from(limit.as_micros()).unwrap_or(u64::MAX)),
            class: disk_class.as_deref().map(str::parse::<DiskClass>).transpose().map_err(invalid_setting)?,
        })
    }
}

fn rank_or(field: &'static str, number: i32, default: Rank) -> Result<Rank, InvalidMessage> {
    if number == 0 { Ok(default) } else { Rank::from_number(field, number) }
}
