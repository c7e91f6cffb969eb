//! Safekeepers in memory, and the messages that are on their way. A test decides which message arrives next.

use crate::generation::{Answer, Link, Question, Round, accept, empty};
use ironpage_layout::NodeId;
use ironpage_layout::bucket::Register;
use ironpage_layout::members::{Roster, Safekeeper};
use ironpage_layout::wire::register::Operation;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

#[derive(Clone, Default)]
pub struct SafekeeperState {
    pub register: Option<Register>,
    pub metadata: Rc<[u8]>,
    pub process: u64,
    pub is_down: bool,
}

type Reply = Option<(Answer, Vec<u8>)>;
type Inbox = Rc<RefCell<VecDeque<(NodeId, Reply)>>>;

pub struct Message {
    pub node: NodeId,
    /// `None` once the sender has given up.
    inbox: Option<Inbox>,
    content: Content,
}

enum Content {
    Request(Box<Question>),
    Reply(Box<Reply>),
}

#[derive(Default)]
pub struct Network {
    /// A safekeeper that is lost for good has no entry.
    pub safekeepers: BTreeMap<NodeId, SafekeeperState>,
    pub messages: Vec<Message>,
}

/// One pageserver's view.
pub struct Client {
    pub network: Rc<RefCell<Network>>,
    pub roster: RefCell<Rc<Roster>>,
    /// Whether it knows only the addresses of its roster, like a pageserver with `--safekeepers`.
    pub has_fixed_list: bool,
}

pub fn roster(staying: &[u64], leaving: &[u64], abandoned: &[u64]) -> Rc<Roster> {
    let safekeeper = |id: &u64| Safekeeper {
        is_leaving: leaving.contains(id),
        ..Safekeeper::new(NodeId(*id), ([127, 0, 0, 1], *id as u16).into())
    };
    let safekeepers = staying.iter().chain(leaving).map(safekeeper).collect();
    Rc::new(Roster { safekeepers, abandoned: abandoned.iter().copied().map(NodeId).collect(), ..Roster::founding([]) })
}

impl SafekeeperState {
    pub fn lose_register(&mut self) {
        *self = SafekeeperState { process: self.process + 1, ..SafekeeperState::default() };
    }

    fn serve(&mut self, node: NodeId, question: &Question) -> (Answer, Vec<u8>) {
        let (wanted, process) = (question.register, question.blanks.get(&node));
        if (question.operation == Operation::Write || process.is_some())
            && let Some(before) = self.register.or((process == Some(&self.process)).then(|| empty(wanted)))
            && let Some(after) = accept(before, wanted)
        {
            if after.metadata > before.metadata {
                self.metadata = question.metadata.clone();
            }
            self.register = Some(after);
        }
        let body = match question.operation {
            Operation::Fetch => self.metadata.to_vec(),
            Operation::List => self.register.iter().map(|_| 1).collect(),
            _ => Vec::new(),
        };
        (self.register.map_or(Answer::Blank { process: self.process }, Answer::Holds), body)
    }
}

impl Network {
    /// A request becomes its reply, and a reply reaches its pageserver.
    pub fn deliver(&mut self, at: usize) {
        let Message { node, inbox, content } = self.messages.remove(at);
        match content {
            Content::Request(question) => {
                let reply = self
                    .safekeepers
                    .get_mut(&node)
                    .filter(|safekeeper| !safekeeper.is_down)
                    .map(|safekeeper| safekeeper.serve(node, &question));
                self.messages.push(Message { node, inbox, content: Content::Reply(reply.into()) });
            }
            Content::Reply(reply) => inbox.into_iter().for_each(|inbox| inbox.borrow_mut().push_back((node, (*reply).clone()))),
        }
    }

    /// The pageserver gives up on a message, which may still arrive.
    pub fn time_out(&mut self, at: usize) {
        let message = &mut self.messages[at];
        message.inbox.take().into_iter().for_each(|inbox| inbox.borrow_mut().push_back((message.node, None)));
    }

    pub fn lose(&mut self, at: usize) {
        self.time_out(at);
        self.messages.remove(at);
    }
}

impl Link for Client {
    fn roster(&self) -> Option<Rc<Roster>> {
        (!self.has_fixed_list).then(|| self.roster.borrow().clone())
    }

    async fn ask(&self, question: Question, is_enough: impl Fn(&Round) -> bool) -> Round {
        let (inbox, asked) = (Inbox::default(), self.roster.borrow().clone());
        let mut round = Round { roster: self.roster(), asked: asked.safekeepers.len(), ..Round::default() };
        self.network.borrow_mut().messages.extend(asked.safekeepers.iter().map(|safekeeper| Message {
            node: safekeeper.id,
            inbox: Some(inbox.clone()),
            content: Content::Request(question.clone().into()),
        }));
        while !is_enough(&round) && round.answers.len() + round.failures.len() < round.asked {
            match poll_fn(|_| inbox.borrow_mut().pop_front().map_or(Poll::Pending, Poll::Ready)).await {
                (node, Some((answer, body))) => {
                    round.answers.insert(node, answer);
                    round.bodies.insert(node, body);
                }
                (node, None) => round.failures.push(format!("safekeeper {node} is silent")),
            }
        }
        round
    }
}
