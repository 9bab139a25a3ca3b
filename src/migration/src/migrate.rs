//! Moves the traffic of a running RocketMQ group to a quorumlog group under the same name servers.
//!
//! Writes stop in two steps. The name servers first remove the write permission from their routes,
//! which fails no send but ends with their restart. After all clients have refreshed their routes,
//! the brokers get `brokerPermission=4`, which lasts.
//!
//! An ordered move omits the first step, which would only prolong the pause of its topics.
//! [`Cutover`] decides the order of the steps.

use std::slice;
use std::time::Duration;

use quorumlog_client::admin;
use quorumlog_protocol::permission::{PERM_READ, PERM_READ_WRITE};

use super::accounts::{AccountOptions, Accounts};
use super::broker::Broker;
use super::consumers::{Ask, Connections};
use super::context::{Context, hosts};
use super::cutover::{Awaited, Cutover, CutoverStep};
use super::error::MoveError;
use super::groups::routed_topics;
use super::handover::HandoverStep;
use super::keys::{self, Standstill};
use super::ordered::OrderedMove;
use super::pin::QueueList;
use super::spread::{Preview, Spread};
use super::watch::{DrainReport, Watch};

/// The move of one RocketMQ group.
pub struct Migration<'a> {
    /// The environment.
    pub context: &'a Context,
    /// The `brokerName` of the RocketMQ group.
    pub from: String,
    /// The `brokerName` of the quorumlog group. An undo needs it only for ordered topics.
    pub into: String,
    /// The topics that keep their order per key while their producers run.
    pub ordered: Vec<String>,
    /// The treatment of the accounts.
    pub accounts: AccountOptions,
}

impl Migration<'_> {
    async fn old(&self) -> Result<Broker, MoveError> {
        let old = self.context.leader(&self.from).await?;
        match old.is_quorumlog() {
            true => Err(MoveError::NotRocketMq(old.group.name)),
            false => Ok(old),
        }
    }

    async fn check_kinds(&self) -> Result<(), MoveError> {
        self.old().await?;
        match self.context.leader(&self.into).await?.is_quorumlog() {
            true => Ok(()),
            false => Err(MoveError::NotQuorumlog(self.into.clone())),
        }
    }

    fn spread(&self) -> Spread<'_> {
        let mut spread = Spread::new(self.context, slice::from_ref(&self.from), &self.into);
        spread.handed_over = &self.ordered;
        spread
    }

    fn handover(&self, is_undo: bool) -> OrderedMove<'_> {
        OrderedMove {
            context: self.context,
            from: &self.from,
            into: &self.into,
            topics: &self.ordered,
            is_undo,
        }
    }

    /// Returns the handover, if there are ordered topics.
    fn ordered_move(&self, is_undo: bool) -> Option<OrderedMove<'_>> {
        (!self.ordered.is_empty()).then(|| self.handover(is_undo))
    }

    /// Completes the pause of an interrupted ordered move. The checks of the plan passed before the
    /// pause, and a refusal would now only prolong it.
    ///
    /// # Errors
    ///
    /// Fails if the topics cannot be moved in order.
    pub async fn end_pause(&self) -> Result<(), MoveError> {
        self.check_kinds().await?;
        match self.ordered_move(false) {
            Some(ordered) if ordered.has_begun().await? => {
                self.context
                    .check_abandoned(&[self.from.clone(), self.into.clone()])
                    .await?;
                let paused = ordered.paused_topics().await?;
                if !paused.is_empty() {
                    // The old group may have been closed before the interrupted command began.
                    let mut spread = self.spread();
                    spread.only = Some(self.ordered.iter().cloned().collect());
                    spread
                        .wait_for_consumers(&paused, Duration::ZERO)
                        .await
                        .map_err(MoveError::in_pause)?;
                }
                ordered.run_until(HandoverStep::Done).await
            }
            _ => Ok(()),
        }
    }

    /// Returns the plan. Changes nothing.
    ///
    /// # Errors
    ///
    /// Fails if a server does not respond, or if a topic cannot be moved safely.
    pub async fn preview(&self) -> Result<Preview, MoveError> {
        self.check_kinds().await?;
        let spread = self.spread();
        let plan = spread.plan().await?;
        if let Some(ordered) = self.ordered_move(false) {
            ordered.check().await?;
        }
        let has_begun = !self.old().await?.is_writable();
        if !has_begun {
            let changing = plan
                .sendable()
                .filter(|topic| !self.ordered.contains(&topic.topic_name));
            keys::check(self.context, &changing.cloned().collect::<Vec<_>>()).await?;
        }
        Ok(Preview {
            has_begun,
            ..spread.preview(&plan, &self.accounts).await?
        })
    }

    /// Makes the remaining checks before the first change.
    ///
    /// # Errors
    ///
    /// Fails if clients would lose rights or messages, or if there would be no way back.
    pub async fn check(&self, preview: &Preview) -> Result<(), MoveError> {
        preview.accounts.check()?;
        self.check_send_backs().await?;
        // The way back needs only this request. Without a body, it changes nothing.
        for replica in self.context.replicas(&self.from).await? {
            replica.ask(&admin::change_settings(String::new())).await?;
        }
        self.context.all_name_servers().await.map(drop)
    }

    /// Checks that the consumers of the ordered topics keep up, as [`Migration::run`] will.
    ///
    /// # Errors
    ///
    /// Fails if they lag.
    pub async fn check_lag(&self) -> Result<(), MoveError> {
        match self.ordered_move(false) {
            Some(ordered) if !ordered.has_begun().await? => ordered.check_lag().await,
            _ => Ok(()),
        }
    }

    /// Moves the producers, and waits until the old group is safe to stop or the timeout has
    /// passed. It can be cancelled at any time, and repeated.
    ///
    /// # Errors
    ///
    /// Fails if a request fails, or if a step would lose or reorder messages.
    pub async fn run(&self, preview: &Preview) -> Result<DrainReport, MoveError> {
        let Migration { context, from, .. } = self;
        let ordered = self.ordered_move(false);
        let mut cutover = match &ordered {
            Some(ordered) => Cutover::ordered(ordered.has_begun().await?),
            None => Cutover::plain(preview.has_begun),
        };
        let standstill = Standstill::begin(context).await?;
        let mut spread = self.spread();
        loop {
            let step = cutover.next_step();
            if step == CutoverStep::Done {
                break;
            }
            Box::pin(self.take_step(step, &preview.accounts, &mut spread, &standstill)).await?;
            cutover.complete(step);
        }
        standstill.end().await?;
        context.step(format!(
            "{from} has brokerPermission=4. Waiting until it has drained."
        ));
        Watch::new(context, from).run(ordered.as_ref()).await
    }

    async fn take_step(
        &self,
        step: CutoverStep,
        accounts: &Accounts,
        spread: &mut Spread<'_>,
        standstill: &Standstill<'_>,
    ) -> Result<(), MoveError> {
        let context = self.context;
        let handover = self.handover(false);
        match step {
            CutoverStep::CopyAccounts => accounts.copy_to(&context.leader(&self.into).await?).await,
            CutoverStep::Open(awaited) => {
                spread.run(awaited, standstill).await?;
                context.step(format!("{} takes sends.", self.into));
                Ok(())
            }
            CutoverStep::CatchUp => spread.run(Awaited::Opened, standstill).await,
            CutoverStep::WithdrawRoutes => self.withdraw_routes().await,
            CutoverStep::PrepareHandover => {
                handover.run_until(HandoverStep::Close).await?;
                self.check_lag().await
            }
            CutoverStep::CheckHandover => handover.check().await,
            CutoverStep::CheckSendBacks => self.check_send_backs().await,
            CutoverStep::HandOver => handover.run_until(HandoverStep::Done).await,
            CutoverStep::MakeReadOnly => context.permit(&self.from, PERM_READ).await,
            CutoverStep::Done => Ok(()),
        }
    }

    async fn withdraw_routes(&self) -> Result<(), MoveError> {
        let Migration { context, from, .. } = self;
        let wipe = admin::permit_writes(from, false);
        for server in context.all_name_servers().await? {
            server.ask(&wipe).await?;
        }
        context
            .wait_for_clients(&format!("The routes no longer offer {from} for sends"))
            .await;
        Ok(())
    }

    /// Lets the old group accept sends again. The other groups keep their messages.
    ///
    /// # Errors
    ///
    /// Fails if a request fails, or if a step would lose or reorder messages.
    pub async fn undo(&self) -> Result<(), MoveError> {
        let Migration { context, from, .. } = self;
        self.old().await?;
        let mut topics = routed_topics(context, from).await?;
        topics.retain(|topic| !topic.writers.contains(from));
        let mut closed: Vec<_> = topics.into_iter().map(|topic| topic.settings).collect();
        let reopened = keys::names(&closed);
        // A route without writers proves nothing: the new group may be down with a backlog.
        closed.retain(|topic| !self.ordered.contains(&topic.topic_name));
        keys::check(context, &closed).await?;
        let ordered = self.ordered_move(true);
        if let Some(ordered) = &ordered {
            self.check_kinds().await?;
            context
                .check_abandoned(&[from.clone(), self.into.clone()])
                .await?;
            ordered.check().await?;
        }
        let standstill = Standstill::begin(context).await?;
        match &ordered {
            Some(ordered) => Box::pin(self.undo_in_order(ordered, &reopened, &standstill)).await?,
            None => {
                Box::pin(self.spread_back(&reopened)).await?;
                self.reopen(&reopened, &standstill).await?;
            }
        }
        standstill.end().await
    }

    async fn undo_in_order(
        &self,
        ordered: &OrderedMove<'_>,
        topics: &[String],
        standstill: &Standstill<'_>,
    ) -> Result<(), MoveError> {
        if ordered.paused_topics().await?.is_empty() {
            Box::pin(self.spread_back(topics)).await?;
            standstill.check().await?;
        }
        if !ordered.has_begun().await? {
            ordered.check_lag().await?;
            ordered.check().await?;
        }
        ordered.run_until(HandoverStep::Done).await?;
        // A pause can last for hours, in which groups start. A wait would only prolong it: the
        // consumers had the old queues when it began, in either direction.
        Box::pin(self.copy_back(topics))
            .await
            .map_err(MoveError::in_pause)?;
        self.reopen(topics, standstill)
            .await
            .map_err(MoveError::in_pause)
    }

    /// Gives the old group the consumer groups that have started since the move.
    async fn copy_back(&self, topics: &[String]) -> Result<(), MoveError> {
        let mut spread = self.spread_to_old_group(topics).await?;
        spread.copy(Ask::Broadcasters).await.map(drop)
    }

    /// Like [`Self::copy_back`], and waits until the consumers of `topics` have found the old group.
    async fn spread_back(&self, topics: &[String]) -> Result<(), MoveError> {
        if topics.is_empty() {
            // Otherwise a consumer group whose topics are unknown would delay the undo.
            return self.copy_back(topics).await;
        }
        let mut spread = self.spread_to_old_group(topics).await?;
        let waiting = spread.wait_for_consumers(topics, Duration::ZERO);
        waiting.await.map(drop)
    }

    /// Skips the groups that do not respond, because the undo must also work while one is down.
    async fn spread_to_old_group(&self, topics: &[String]) -> Result<Spread<'_>, MoveError> {
        let context = self.context;
        let mut sources = Vec::new();
        for name in hosts(context.routes(topics).await?.values()) {
            match context.leader(&name).await {
                Ok(broker) if broker.is_quorumlog() => sources.push(name),
                Ok(_) => {}
                Err(error) => context.step(format!(
                    "WARNING: the consumer groups of {name} are not copied: {error}"
                )),
            }
        }
        let mut spread = Spread::new(context, &sources, &self.from);
        spread.only = Some(topics.iter().cloned().collect());
        Ok(spread)
    }

    async fn reopen(
        &self,
        topics: &[String],
        standstill: &Standstill<'_>,
    ) -> Result<(), MoveError> {
        let Migration { context, from, .. } = self;
        standstill.check().await?;
        // The brokers then register all topics again, which restores the routes at RocketMQ's name
        // servers. Version 4.9.1 lacks the request that quorumlog's name server needs.
        context.permit(from, PERM_READ_WRITE).await?;
        let restore = admin::permit_writes(from, true);
        for server in context.all_name_servers().await? {
            if server.order_switch().await?.is_none() {
                server.ask(&restore).await?;
            }
        }
        context.wait_for_routes(topics, from, true).await?;
        for (topic, route) in context.routes(topics).await? {
            if QueueList::pinned(&route).is_some_and(|queues| !queues.contains(from)) {
                context.step(format!(
                    "WARNING: ORDER_TOPIC_CONFIG keeps the sends of {topic} away from {from}. \
                     Correct the entry with `mqadmin updateOrderConf`."
                ));
            }
        }
        Ok(())
    }

    /// Fails if a consumer may lose its send-backs, unless the operator accepts that.
    async fn check_send_backs(&self) -> Result<(), MoveError> {
        let old = self.old().await?;
        let mut errors = Vec::new();
        for group in old.groups().await?.subscription_group_table.into_keys() {
            if !self.context.decisions.send_back_losers.contains(&group)
                && Connections::of(&old, &group)
                    .await?
                    .is_some_and(|found| found.may_lose_send_backs())
            {
                errors.push(MoveError::SendBackLoss(group));
            }
        }
        MoveError::join(errors)
    }
}
