//! The features that need every data node, but no new format level.
//!
//! A node lists its features among the settings of its announcement. A node that returns to the
//! previous release announces itself again.

/// A leader of version 1.3.0 refuses priority topics and protected groups unless every data node
/// announces these names.
const FEATURES: [&str; 2] = ["priorityTopics", "keepUnread"];

/// Returns the features of this version, as announced settings.
pub(crate) fn announced() -> [(String, String); 2] {
    FEATURES.map(|feature| (feature.to_string(), true.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_features_that_the_previous_release_requires_are_announced() {
        let keys = announced().map(|(key, _)| key);
        assert_eq!(keys, ["priorityTopics", "keepUnread"]);
    }
}
