//! Performs the steps of [`super::handover`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorumlog_client::{admin, split_addresses};
use tokio::time::{Instant, sleep};

use super::backlog::{Backlog, groups_of};
use super::broker::{Broker, Version};
use super::census::Census;
use super::consumers::{Connection, Connections};
use super::context::{Context, Event};
use super::error::MoveError;
use super::evidence::Consumption;
use super::handover::{
    Handover, HandoverError, HandoverStep, Pause, QuietPeriod, Reading, first_step,
};
use super::keys::QUIET_TIME;
use super::pin::Pin;
use super::survey::Survey;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which failed requests are retried. RocketMQ's name server lists an unresponsive
/// broker for 120 s.
const RETRY_FOR: Duration = Duration::from_secs(150);
/// The first RocketMQ that lists its producers.
const VERSION_WITH_PRODUCER_LIST: Version = [4, 9, 4];
/// The consumer group that shows RocketMQ's proxy. The proxy registers no producers.
const PROXY_GROUP: &str = "CID_DefaultHeartBeatSyncerTopic";

/// A move of topics that keeps their order per key.
pub(super) struct OrderedMove<'a> {
    pub context: &'a Context,
    pub from: &'a str,
    pub into: &'a str,
    pub topics: &'a [String],
    /// Whether the topics move back, so that the new group is the source.
    pub is_undo: bool,
}

/// One observation of all topics.
struct Round {
    survey: Survey,
    /// The states, in the order of the topics.
    states: Vec<Handover>,
    lag: Vec<Backlog>,
}

/// The next action for one topic.
struct Decision<'a> {
    topic: &'a str,
    step: HandoverStep,
    pin: Pin,
}

impl OrderedMove<'_> {
    async fn survey(&self) -> Result<Round, MoveError> {
        let survey = Box::pin(Survey::open(self.context, self.from, self.into)).await?;
        let mut states = Vec::new();
        for topic in self.topics {
            states.push(survey.handover(topic).await?);
        }
        Ok(Round {
            survey,
            states,
            lag: Vec::new(),
        })
    }

    /// Returns whether an earlier command has closed the source.
    pub async fn has_begun(&self) -> Result<bool, MoveError> {
        let states = self.survey().await?.states;
        Ok(states.iter().all(|state| match self.is_undo {
            true => !state.is_new_open,
            false => state.is_copied && state.is_old_closed(),
        }))
    }

    /// Returns the topics that both groups reject.
    pub async fn paused_topics(&self) -> Result<Vec<String>, MoveError> {
        let topics = self.topics.iter().zip(self.survey().await?.states);
        let paused = topics.filter(|(_, state)| state.is_old_closed() && !state.is_new_open);
        Ok(paused.map(|(topic, _)| topic.clone()).collect())
    }

    /// Fails if a topic cannot be moved. Changes nothing.
    pub async fn check(&self) -> Result<(), MoveError> {
        let round = self.survey().await?;
        let decisions = self.decide(&round.states)?;
        let Some(shared) = decisions.iter().find(|decision| decision.pin.is_shared) else {
            return Ok(());
        };
        if self.has_begun().await? {
            return Ok(());
        }
        round
            .survey
            .check_other_entries(self.topics, (!self.is_undo).then_some(self.from))
            .await?;
        let confirmed = &self.context.decisions;
        let mut errors = Vec::new();
        let registered = round
            .survey
            .old()
            .conf
            .value("namesrvAddr")
            .unwrap_or_default();
        // The broker may use other names for the same servers.
        if split_addresses(registered).count() > self.context.name_servers.len() {
            errors.push(MoveError::OmittedNameServer(registered.to_string()));
        }
        for (group, kind) in unsuitable_producers(self.source(&round.survey)).await? {
            if !confirmed.unrelated_producers.contains(&group) {
                errors.push(MoveError::UnsuitableProducers { group, kind });
            }
        }
        if !confirmed.has_only_java_producers {
            errors.push(MoveError::UnconfirmedProducers(shared.topic.to_string()));
        }
        MoveError::join(errors)
    }

    /// Fails unless the consumers reach the current ends of the source's queues within `max_lag`.
    /// They will need about the same time during the pause.
    pub async fn check_lag(&self) -> Result<(), MoveError> {
        let survey = self.survey().await?.survey;
        let goals = self.consumption(&survey).await?;
        let started = Instant::now();
        self.context.step("Checking that the consumers keep up.");
        loop {
            let mut lag = Vec::new();
            for ((topic, now), goal) in self
                .topics
                .iter()
                .zip(self.consumption(&survey).await?)
                .zip(&goals)
            {
                lag.extend(
                    self.context
                        .decisions
                        .undecided(now.backlog(topic, &goal.queues)),
                );
            }
            if lag.is_empty() {
                return Ok(());
            }
            if started.elapsed() >= self.context.timing.max_lag {
                self.context.report(Event::Waiting(lag.clone()));
                return Err(MoveError::Lag(groups_of(&lag)));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Takes steps until the next step is `goal`, or until none is left.
    pub async fn run_until(&self, goal: HandoverStep) -> Result<(), MoveError> {
        let unpinned = Box::pin(self.take_steps(goal))
            .await
            .map_err(MoveError::in_pause)?;
        MoveError::join(unpinned.into_iter().map(MoveError::PinLost))
    }

    /// Closes the old replicas that have restarted as writable since the move. Fails if such a
    /// replica already leads. The next call repeats a failed request.
    pub async fn keep_closed(&self) -> Result<(), MoveError> {
        let OrderedMove { context, from, .. } = self;
        let mut has_led = false;
        let attempt = async {
            let round = self.survey().await?;
            for (topic, state) in self.topics.iter().zip(&round.states) {
                if state.has_lost_fence() {
                    has_led |= !state.is_old_closed();
                    round.survey.close_old().await?;
                    round.survey.mark(topic).await?;
                    context.step(format!(
                        "A replica of {from} was writable, and is closed again."
                    ));
                }
            }
            Ok::<_, MoveError>(())
        };
        if let Err(error) = attempt.await {
            context.step(format!(
                "Cannot check that all replicas of {from} are closed: {error}"
            ));
        }
        MoveError::join(has_led.then(|| MoveError::FenceLost(from.to_string())))
    }

    /// Returns the topics whose fixed list was missing during the pause.
    async fn take_steps(&self, goal: HandoverStep) -> Result<BTreeSet<String>, MoveError> {
        let started = Instant::now();
        let mut succeeded = started;
        let mut quiet = BTreeMap::new();
        let mut pauses = vec![Pause::default(); self.topics.len()];
        let mut unpinned = BTreeSet::new();
        loop {
            let outcome = match self.observe(started, &mut quiet).await {
                Ok(round) => {
                    let mut decisions = self.decide(&round.states)?;
                    self.check_pauses(&mut pauses, &round.states)?;
                    let lost = decisions.iter().filter(|decision| decision.pin.is_lost);
                    unpinned.extend(lost.map(|decision| decision.topic.to_string()));
                    let step = first_step(
                        &decisions
                            .iter()
                            .map(|decision| decision.step)
                            .collect::<Vec<_>>(),
                    );
                    if [goal, HandoverStep::Done].contains(&step) {
                        return Ok(unpinned);
                    }
                    decisions.retain(|decision| decision.step == step);
                    self.act(&round, &decisions).await
                }
                Err(error) => Err(error),
            };
            match outcome {
                Ok(text) => {
                    succeeded = Instant::now();
                    self.context.step(text);
                }
                Err(error) if succeeded.elapsed() > RETRY_FOR => return Err(error),
                Err(error) => {
                    quiet.clear();
                    self.context
                        .step(format!("Retrying after an error: {error}"));
                }
            }
            if self
                .context
                .timing
                .timeout
                .is_some_and(|limit| started.elapsed() > limit)
            {
                return Err(MoveError::Timeout);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads the settings before the queues, so that the ends of a closed topic are final.
    async fn observe(
        &self,
        started: Instant,
        quiet: &mut BTreeMap<String, QuietPeriod>,
    ) -> Result<Round, MoveError> {
        let decisions = &self.context.decisions;
        let asked = started.elapsed();
        let mut round = self.survey().await?;
        // The request is expensive, and matters only until the final ends are known.
        let needs_ends = quiet.values().any(|period| period.final_queues().is_none())
            && round.states.iter().any(Handover::is_old_closed);
        let is_dispatched = self.is_undo || (needs_ends && round.survey.has_dispatched().await?);
        let consumption = self.consumption(&round.survey).await?;
        for ((topic, state), now) in self.topics.iter().zip(&mut round.states).zip(&consumption) {
            let reading = Reading {
                leader: &self.source(&round.survey).address,
                time: asked..started.elapsed(),
                is_fenced: state.is_fenced(self.is_undo),
                is_dispatched,
                queues: &now.queues,
            };
            let period = quiet.entry(topic.clone()).or_default();
            period.observe(&reading, QUIET_TIME.min(self.context.timing.settle));
            state.is_drained = period.is_drained(now, |group| {
                decisions.abandons_topic(topic) || decisions.abandons_group(group)
            });
            let goal = period.final_queues().unwrap_or(&now.queues);
            round
                .lag
                .extend(decisions.undecided(now.backlog(topic, goal)));
        }
        Ok(round)
    }

    fn decide(&self, states: &[Handover]) -> Result<Vec<Decision<'_>>, MoveError> {
        let topics = self.topics.iter().zip(states);
        topics
            .map(|(topic, state)| {
                let step = if self.is_undo {
                    state.backward()
                } else {
                    state.forward()
                };
                Ok(Decision {
                    topic,
                    step: step.map_err(refusal(topic))?,
                    pin: state.pin(self.is_undo).map_err(refusal(topic))?,
                })
            })
            .collect()
    }

    /// Fails if another tool has opened a topic. An undo closes such a topic again instead.
    fn check_pauses(&self, pauses: &mut [Pause], states: &[Handover]) -> Result<(), MoveError> {
        if self.is_undo {
            return Ok(());
        }
        for ((topic, pause), state) in self.topics.iter().zip(pauses).zip(states) {
            pause.observe(state).map_err(refusal(topic))?;
        }
        Ok(())
    }

    /// Takes the common step of the topics in `due`, and returns a description for the operator.
    async fn act(&self, round: &Round, due: &[Decision<'_>]) -> Result<String, MoveError> {
        let OrderedMove { from, into, .. } = self;
        let survey = &round.survey;
        let topics: Vec<_> = due.iter().map(|decision| decision.topic).collect();
        let names = topics.join(", ");
        Ok(match due[0].step {
            HandoverStep::Pin => {
                let pins: Vec<_> = due
                    .iter()
                    .map(|decision| (decision.topic, decision.pin.clone()))
                    .collect();
                survey.pin(&pins).await?;
                let lines = pins.iter().map(|(topic, pin)| {
                    format!("ORDER_TOPIC_CONFIG has {} for {topic}.", pin.entry)
                });
                lines.collect::<Vec<_>>().join("\n")
            }
            HandoverStep::Mark => {
                for topic in topics {
                    survey.mark(topic).await?;
                }
                format!("{from} has order=true for {names}.")
            }
            HandoverStep::AwaitRoutes => {
                format!("Waiting until {into} has registered {names} with every name server.")
            }
            HandoverStep::Close if self.is_undo => {
                for topic in topics {
                    survey.set_new_open(topic, false).await?;
                }
                format!("The pause begins: {into} rejects sends of {names}.")
            }
            HandoverStep::Close => {
                survey.close_old().await?;
                format!("The pause begins: {from} rejects sends of {names}.")
            }
            HandoverStep::AwaitConsumers => {
                let lines: String = round.lag.iter().map(lag_line).collect();
                format!("Waiting for the last messages of {names}.{lines}")
            }
            HandoverStep::Open => {
                for topic in topics {
                    survey.set_new_open(topic, true).await?;
                }
                format!("The pause ends: {into} accepts sends of {names}.")
            }
            HandoverStep::Done => String::new(),
        })
    }

    fn source<'s>(&self, survey: &'s Survey) -> &'s Broker {
        if self.is_undo {
            &survey.new
        } else {
            survey.old()
        }
    }

    /// Reads the progress of each topic at the source. RocketMQ omits a disconnected group whose
    /// offsets it has lost, but the new group has had offsets for it since the copy.
    async fn consumption(&self, survey: &Survey) -> Result<Vec<Consumption>, MoveError> {
        let census =
            Census::of_topics(self.context, &[survey.old(), &survey.new], self.topics).await?;
        let found = census
            .progress(self.source(survey), self.topics)
            .await?
            .topics;
        Ok(self
            .topics
            .iter()
            .map(|topic| found.get(topic).cloned().unwrap_or_default())
            .collect())
    }
}

fn refusal(topic: &str) -> impl Fn(HandoverError) -> MoveError {
    move |why| MoveError::Handover {
        topic: topic.to_string(),
        why,
    }
}

fn lag_line(row: &Backlog) -> String {
    let names: Vec<_> = [&row.name, &row.group, &row.client]
        .into_iter()
        .flatten()
        .cloned()
        .collect();
    format!(
        "\n  {}: {} {}",
        names.join(", ").escape_debug(),
        row.what,
        row.messages.unwrap_or(0)
    )
}

/// Returns the groups of the visible producers that are no Java clients, each with their kind. The
/// Go client does not decode a route's fixed list, and the other libraries are untested.
async fn unsuitable_producers(broker: &Broker) -> Result<BTreeMap<String, String>, MoveError> {
    let mut found = BTreeMap::new();
    if Connections::of(broker, PROXY_GROUP).await?.is_some() {
        found.insert(PROXY_GROUP.to_string(), "proxy".to_string());
    }
    if broker.is_older_than(VERSION_WITH_PRODUCER_LIST) {
        return Ok(found);
    }
    let table: BTreeMap<String, Vec<Connection>> = broker.ask(&admin::producers()).await?;
    for (group, producers) in table {
        let other = producers
            .into_iter()
            .find(|producer| producer.language != "JAVA");
        found.extend(other.map(|producer| (group, producer.language)));
    }
    Ok(found)
}
