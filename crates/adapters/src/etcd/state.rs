//! The state of etcd as a whole, from the answers of single members. All guards of the quorum and all views use it.
//!
//! The plan only says whom to ask. The voters are those that etcd itself lists, because users add and remove members by hand. A member
//! may also answer for another cluster, as it does after a restore on one node. We store no cluster ID, because a correct restore of all
//! members changes it. Our cluster is the one that lists most of our controllers.

mod quorum;

pub use quorum::{Quorum, Standing};

use super::{Id, Member, Status};
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::plural::counted;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::{NodeName, Role, quorum};
use std::collections::{BTreeMap, BTreeSet};

/// A node that should run an etcd member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Controller {
    /// The node's name, which is also that of its member.
    pub node: NodeName,
    /// Where the other members should reach it.
    pub peer_url: String,
    /// Whether it is neither joining nor leaving. Only then etcd must list it.
    pub is_permanent: bool,
}

impl Controller {
    /// The nodes of `plan` that may have a member: its controllers, and one that is leaving.
    pub fn nodes(plan: &Plan) -> impl Iterator<Item = &NodePlan> {
        plan.controllers().chain(plan.leaving.iter().filter(|node| node.role == Role::Controller))
    }

    /// Describes a controller of `plan`, which may be the one that is leaving.
    pub fn of(plan: &Plan, node: &NodePlan) -> Controller {
        let is_joining = plan.spec.membership.joining.as_ref() == Some(&node.name);
        let is_leaving = plan.leaving.as_ref().is_some_and(|leaving| leaving.name == node.name);
        Controller {
            node: node.name.clone(),
            peer_url: format!("https://{}:2380", node.ip),
            is_permanent: !is_joining && !is_leaving,
        }
    }

    /// Whether this entry of a member list is the controller's. A member has no name before its first start, and a user may have changed
    /// its URL, so one of the two is enough.
    pub fn is(&self, member: &Member) -> bool {
        member.peer_urls.contains(&self.peer_url) || member.name == self.node.to_string()
    }
}

/// What one member says. Neither part needs a quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// What it says about itself.
    pub status: Status,
    /// Its member list. A learner does not serve one, so its list is empty.
    pub members: Vec<Member>,
}

/// A controller with the answer of its member, or the reason why there is none.
pub type Asked = (Controller, Result<Answer, String>);

/// Something about etcd's membership that does not pass by waiting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// Each group of controllers is a cluster of its own: it has another ID, or other voters.
    #[error("the members belong to {} different clusters: {}", .0.len(), groups(.0))]
    SeveralClusters(Vec<Vec<NodeName>>),
    /// etcd counts a voter that runs on none of our controllers.
    #[error("member {:x} at {} {}, but counts for the quorum", .0.id.0, one_line(&.0.peer_urls.join(", ")), origin(.0))]
    UnplannedVoter(Member),
    /// etcd does not list this controller as a voter.
    #[error("{0} is not a voting member")]
    NoVote(NodeName),
}

fn groups(clusters: &[Vec<NodeName>]) -> String {
    let names = |nodes: &Vec<NodeName>| nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    clusters.iter().map(|nodes| format!("({})", names(nodes))).collect::<Vec<_>>().join(" and ")
}

fn origin(member: &Member) -> &'static str {
    if member.name.is_empty() { "has never started" } else { "is none of the controllers" }
}

/// Why a guard refuses an operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// No member has answered.
    #[error("cannot tell whether etcd keeps its quorum, because no member answers")]
    NoAnswer,
    /// The answers do not show which cluster is ours.
    #[error("cannot tell which members are this cluster's etcd")]
    Unidentified,
    /// etcd cannot change its membership now.
    #[error("etcd has no leader")]
    NoLeader,
    /// Too few voters would work.
    #[error("etcd would lose quorum: {} left, {needed} needed", counted(*.left, "member"))]
    TooFew {
        /// How many voters would still work.
        left: usize,
        /// The quorum of the voters that etcd would list.
        needed: usize,
    },
    /// The operation needs voters that do not work.
    #[error("only {working} of etcd's {voters} voters work")]
    VotersDown {
        /// How many voters answer and follow a leader.
        working: usize,
        /// How many etcd lists.
        voters: usize,
    },
}

/// The members that agree on the cluster's ID and on its voters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// The member list, with learners.
    pub members: Vec<Member>,
    /// The status of each voter that has answered for this cluster.
    answering: BTreeMap<NodeName, Status>,
}

impl Cluster {
    fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.learner)
    }

    /// The number of voters that etcd lists, including those that are down or have never started.
    pub fn voter_count(&self) -> usize {
        self.voters().count()
    }

    /// The voters that answer and follow a leader. A partitioned voter answers too, but has no leader.
    pub fn working(&self) -> impl Iterator<Item = (&NodeName, &Status)> {
        self.answering.iter().filter(|(_, status)| status.leader != Id::NONE)
    }

    /// How many more voters can fail, or `None` if too few work for a quorum.
    pub fn tolerated_failures(&self) -> Option<usize> {
        self.working().count().checked_sub(quorum(self.voter_count()))
    }

    fn working_without(&self, node: &NodeName) -> usize {
        self.working().filter(|(other, _)| *other != node).count()
    }

    fn has_leader(&self) -> bool {
        self.working().next().is_some()
    }

    /// Voters without a leader may be in an election, so they count too.
    fn may_have_quorum(&self) -> bool {
        self.has_leader() || self.answering.len() >= quorum(self.voter_count())
    }

    fn has_voter(&self, controller: &Controller) -> bool {
        self.voters().any(|member| controller.is(member))
    }
}

/// What the controllers' members have answered at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EtcdState {
    controllers: Vec<Controller>,
    /// There is one if all is well.
    clusters: Vec<Cluster>,
    silent: Vec<(NodeName, String)>,
}

impl FromIterator<Asked> for EtcdState {
    fn from_iter<I: IntoIterator<Item = Asked>>(all: I) -> EtcdState {
        let all: Vec<Asked> = all.into_iter().collect();
        let answers: Vec<&Answer> = all.iter().flat_map(|(_, answer)| answer).collect();
        let mut state = EtcdState::default();
        // A member that was started with `--force-new-cluster` keeps the cluster's ID, so the voters are compared too.
        let mut clusters: BTreeMap<(Id, BTreeSet<Id>), Cluster> = BTreeMap::new();
        for (controller, answer) in &all {
            state.controllers.push(controller.clone());
            match answer {
                Err(why) => state.silent.push((controller.node.clone(), why.clone())),
                Ok(answer) => {
                    let status = &answer.status;
                    let cluster = Cluster { members: newest_list(answer, &answers).to_vec(), answering: BTreeMap::new() };
                    let voters: BTreeSet<Id> = cluster.voters().map(|member| member.id).collect();
                    if voters.contains(&status.id) {
                        let cluster = clusters.entry((status.cluster, voters)).or_insert(cluster);
                        cluster.answering.insert(controller.node.clone(), status.clone());
                    }
                }
            }
        }
        state.clusters = clusters.into_values().collect();
        state.clusters.sort_by_key(|cluster| cluster.answering.keys().next().cloned());
        state
    }
}

/// The member list that holds for `own`. Followers of one leader learn of a change at different moments, so the one that is furthest in
/// the log speaks for all of them.
fn newest_list<'a>(own: &'a Answer, all: &[&'a Answer]) -> &'a [Member] {
    if own.status.leader == Id::NONE {
        return &own.members;
    }
    let peers = all.iter().filter(|other| other.status.cluster == own.status.cluster && other.status.leader == own.status.leader);
    let furthest = peers.filter(|other| !other.status.learner).max_by_key(|other| other.status.index);
    furthest.map_or(&own.members, |furthest| &furthest.members)
}

impl EtcdState {
    fn permanent(&self) -> impl Iterator<Item = &Controller> {
        self.controllers.iter().filter(|controller| controller.is_permanent)
    }

    fn controllers_in(&self, cluster: &Cluster) -> usize {
        self.permanent().filter(|controller| cluster.has_voter(controller)).count()
    }

    /// Our cluster: the one that lists more of our controllers than any other, and more than half of them. Beside another cluster it must
    /// also have its quorum, because otherwise the user may have moved on to the other one.
    ///
    /// # Errors
    /// [`Refusal::NoAnswer`] or [`Refusal::Unidentified`].
    pub fn ours(&self) -> Result<&Cluster, Refusal> {
        let most = self.clusters.iter().map(|cluster| self.controllers_in(cluster)).max().ok_or(Refusal::NoAnswer)?;
        let is_alone = self.clusters.len() == 1;
        let candidates = self.clusters.iter().filter(|cluster| self.controllers_in(cluster) == most);
        let candidates: Vec<&Cluster> = candidates.filter(|cluster| is_alone || cluster.tolerated_failures().is_some()).collect();
        match candidates[..] {
            [ours] if most >= quorum(self.permanent().count()) => Ok(ours),
            _ => Err(Refusal::Unidentified),
        }
    }

    /// Whether the member on `node` answers for a cluster that is known not to be ours.
    pub fn is_foreign(&self, node: &NodeName) -> bool {
        let has_answered = |cluster: &Cluster| cluster.answering.contains_key(node);
        self.clusters.iter().any(has_answered) && self.ours().is_ok_and(|ours| !has_answered(ours))
    }

    /// Returns [`Problem::SeveralClusters`] if the members do not form one cluster.
    pub fn split(&self) -> Option<Problem> {
        let groups = self.clusters.iter().map(|cluster| cluster.answering.keys().cloned().collect());
        (self.clusters.len() > 1).then(|| Problem::SeveralClusters(groups.collect()))
    }

    /// Everything in which etcd's membership differs from the plan. A member that is merely down is not among these.
    pub fn problems(&self) -> Vec<Problem> {
        let mut problems = Vec::from_iter(self.split());
        let only = self.clusters.first().filter(|_| self.clusters.len() == 1);
        let Some(cluster) = self.ours().ok().or(only) else { return problems };
        let unplanned = cluster.voters().filter(|member| !self.controllers.iter().any(|controller| controller.is(member)));
        problems.extend(unplanned.cloned().map(Problem::UnplannedVoter));
        let unlisted = self.permanent().filter(|controller| !cluster.has_voter(controller));
        problems.extend(unlisted.map(|controller| Problem::NoVote(controller.node.clone())));
        problems
    }

    /// Words a refusal for the user, with the problems and the silent members that explain it.
    pub fn explain(&self, refusal: &Refusal) -> String {
        let mut causes: Vec<String> = self.problems().iter().map(ToString::to_string).collect();
        causes.extend(self.silent.iter().map(|(node, why)| format!("{node}: {why}")));
        if causes.is_empty() { refusal.to_string() } else { format!("{refusal} ({})", causes.join("; ")) }
    }

    /// Checks that etcd can do without `node` for a while. There is nothing to protect on the only controller, or if the quorum is
    /// already lost.
    ///
    /// # Errors
    /// [`Refusal::TooFew`], and the errors of [`Self::ours`].
    pub fn check_stop(&self, node: &NodeName) -> Result<(), Refusal> {
        if self.controllers.len() == 1 {
            return Ok(());
        }
        let ours = self.ours()?;
        let left = ours.working_without(node);
        let needed = quorum(ours.voter_count());
        if left < needed && ours.may_have_quorum() { Err(Refusal::TooFew { left, needed }) } else { Ok(()) }
    }

    /// Checks that the member on `node` can restart, which it can if all other voters work. A member that does not work itself may
    /// always restart, because that may be its repair.
    ///
    /// # Errors
    /// [`Refusal::VotersDown`] or [`Refusal::Unidentified`].
    pub fn check_restart(&self, node: &NodeName) -> Result<(), Refusal> {
        if !self.clusters.iter().flat_map(Cluster::working).any(|(working, _)| working == node) {
            return Ok(());
        }
        let ours = self.ours()?;
        let voters = ours.voter_count();
        if ours.working_without(node) + 1 >= voters {
            return Ok(());
        }
        Err(Refusal::VotersDown { working: ours.working().count(), voters })
    }

    /// Checks that etcd can remove the member of `node` now, and has a quorum afterwards.
    ///
    /// # Errors
    /// [`Refusal::NoLeader`], [`Refusal::TooFew`], and the errors of [`Self::ours`].
    pub fn check_removal(&self, node: &NodeName) -> Result<(), Refusal> {
        let ours = self.ours()?;
        if !ours.has_leader() {
            return Err(Refusal::NoLeader);
        }
        let votes = self.controllers.iter().any(|controller| controller.node == *node && ours.has_voter(controller));
        let left = ours.working_without(node);
        let needed = quorum(ours.voter_count() - usize::from(votes));
        if left < needed { Err(Refusal::TooFew { left, needed }) } else { Ok(()) }
    }

    /// Checks that etcd has its quorum now.
    ///
    /// # Errors
    /// [`Refusal::VotersDown`], and the errors of [`Self::ours`].
    pub fn check_quorum(&self) -> Result<(), Refusal> {
        let ours = self.ours()?;
        let too_few = Refusal::VotersDown { working: ours.working().count(), voters: ours.voter_count() };
        ours.tolerated_failures().map(drop).ok_or(too_few)
    }
}

#[cfg(any(test, feature = "testing"))]
pub mod samples;
#[cfg(test)]
mod tests;
