//! The topics of a connection, and the progress of the requests that add them.

use std::collections::BTreeMap;

use crate::request::call::pubsub::Topic;

/// A topic of a connection.
#[derive(Debug, Clone, Copy, Default)]
pub struct Asked {
    /// The number and the stage of the last request that adds the topic.
    pub number: u64,
    pub stage: SubscribeStage,
    /// Whether the client gets messages now, by this request or by an earlier one.
    pub is_live: bool,
}

/// The progress of a request that adds topics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SubscribeStage {
    #[default]
    Sent,
    Collecting,
    Confirmed,
}

/// The topics of a connection, with those that it has only asked for.
pub type Topics = BTreeMap<Topic, Asked>;

/// What a connection may get on a topic at present.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopicState {
    /// The client knows that it is subscribed.
    Live,
    /// Its SUBSCRIBE isn't confirmed yet.
    Awaited,
    /// Its subscription has ended or failed.
    Gone,
}

pub fn state_in(topics: Option<&Topics>, topic: &Topic) -> TopicState {
    match topics.and_then(|topics| topics.get(topic)) {
        Some(Asked { is_live: true, .. }) => TopicState::Live,
        Some(_) => TopicState::Awaited,
        None => TopicState::Gone,
    }
}
