//! The bodies of the requests that delete several topics or consumer groups.

use serde::{Deserialize, Serialize};

/// RocketMQ's `DeleteTopicListRequestBody`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct TopicDeletions {
    pub topic_list: Vec<String>,
}

/// RocketMQ's `DeleteSubscriptionGroupListRequestBody`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct GroupDeletions {
    pub group_name_list: Vec<String>,
    pub clean_offset: bool,
}
