//! The bodies of the requests that delete several topics or consumer groups.

use serde::{Deserialize, Serialize};

/// RocketMQ's `DeleteTopicListRequestBody`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TopicDeletions {
    /// The topics to delete.
    pub topic_list: Vec<String>,
}

/// RocketMQ's `DeleteSubscriptionGroupListRequestBody`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct GroupDeletions {
    /// The consumer groups to delete.
    pub group_name_list: Vec<String>,
    /// Whether the offsets of the groups are deleted too.
    pub clean_offset: bool,
}
