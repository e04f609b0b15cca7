//! Backtracking search for a linearization of one key's calls.
//!
//! The search visits responses in arrival order. At each one the call must have taken effect; if it has not,
//! it is linearized now, possibly after other pending calls. A configuration consists of the number of
//! explained responses, the state, and the calls linearized ahead of their response. The search backtracks at
//! a dead end and never visits a configuration twice.

use std::collections::HashSet;

use super::{Call, Model, Outcome};

pub(super) enum SearchResult<'a, M: Model> {
    Linearizable,
    Violation {
        /// The first call whose response no order explains, given all earlier responses.
        unexplained: &'a Call<M>,
        /// All states possible while that call was in flight.
        states: HashSet<M::State>,
    },
    /// The step limit was reached.
    Undecided,
}

/// One key's calls, indexed for the search.
struct Search<'a, M: Model> {
    model: M,
    /// In invocation order, without failed calls and reads with an unknown outcome.
    calls: Vec<&'a Call<M>>,
    /// Completed calls in response order.
    completed: Vec<usize>,
    /// For each response, the completed calls that may have to be linearized first: started, and not
    /// completed earlier.
    pending: Vec<Vec<usize>>,
    /// Calls with an unknown outcome in invocation order, each with the previous equivalent call, which must
    /// go first.
    unknown: Vec<(usize, Option<usize>)>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Configuration<S> {
    /// Number of responses explained.
    explained: usize,
    state: S,
    /// Sorted calls that are linearized but whose response is still to come. Calls with an unknown outcome
    /// stay forever.
    ahead: Vec<usize>,
}

/// A configuration with candidates left to try.
struct ChoicePoint<S> {
    config: Configuration<S>,
    /// Number of candidates already tried.
    tried: usize,
    /// The state before a call with an unknown outcome was linearized, until some call observes its effect.
    unobserved: Option<S>,
}

/// Searches for a linearization, visiting at most `steps_max` configurations.
pub(super) fn search<M: Model>(calls: &[Call<M>], steps_max: usize) -> SearchResult<'_, M> {
    let search = Search::new(calls);
    let start = Configuration { explained: 0, state: M::State::default(), ahead: Vec::new() };
    let mut visited = HashSet::new();
    let mut path = Vec::new();
    let mut next = Some(ChoicePoint { config: search.advance(start), tried: 0, unobserved: None });
    loop {
        if let Some(choice) = next.take() {
            if choice.config.explained == search.completed.len() {
                return SearchResult::Linearizable;
            }
            if visited.len() >= steps_max {
                return SearchResult::Undecided;
            }
            if visited.insert(choice.config.clone()) {
                path.push(choice);
            }
        }
        let Some(choice) = path.last_mut() else { return search.violation(visited) };
        next = search.choose(choice);
        if next.is_none() {
            path.pop();
        }
    }
}

impl<'a, M: Model> Search<'a, M> {
    fn new(calls: &'a [Call<M>]) -> Search<'a, M> {
        let model = M::from_calls(calls);
        let is_relevant = |call: &&Call<M>| match call.outcome {
            Outcome::Completed(_) => true,
            Outcome::Failed => false,
            Outcome::Unknown => !call.is_read_only(),
        };
        let mut calls: Vec<&Call<M>> = calls.iter().filter(is_relevant).collect();
        calls.sort_by_key(|call| call.start);
        let (mut completed, unknown): (Vec<usize>, Vec<usize>) =
            (0..calls.len()).partition(|&call| calls[call].response().is_some());
        completed.sort_by_key(|&call| calls[call].end);

        let mut pending = Vec::with_capacity(completed.len());
        let mut started = completed.clone();
        started.sort_unstable();
        let mut started = started.into_iter().peekable();
        let mut in_flight: Vec<usize> = Vec::new();
        for &returning in &completed {
            while let Some(call) = started.next_if(|&call| calls[call].start <= calls[returning].end) {
                in_flight.push(call);
            }
            // Try read-only calls first, since a matching one costs nothing; then the call whose response is
            // due.
            let mut candidates = in_flight.clone();
            candidates.sort_by_key(|&call| (!calls[call].is_read_only(), call != returning));
            pending.push(candidates);
            in_flight.retain(|&call| call != returning);
        }
        let is_equivalent =
            |a: usize, b: usize| model.are_equivalent(&calls[a].operation, &calls[b].operation);
        let unknown = unknown.iter().enumerate().map(|(index, &call)| {
            (call, unknown[..index].iter().rev().copied().find(|&before| is_equivalent(before, call)))
        });
        let unknown = unknown.collect();
        Search { model, calls, completed, pending, unknown }
    }

    fn apply(&self, state: &M::State, call: usize) -> Option<M::State> {
        let call = self.calls[call];
        self.model.apply(state, &call.operation, call.response())
    }

    /// Linearizes the read-only calls that match the state, and skips every response that is now explained.
    fn advance(&self, mut config: Configuration<M::State>) -> Configuration<M::State> {
        while let Some(&returning) = self.completed.get(config.explained) {
            let pending = &self.pending[config.explained];
            for &call in pending.iter().take_while(|&&call| self.calls[call].is_read_only()) {
                if let Err(index) = config.ahead.binary_search(&call)
                    && self.apply(&config.state, call).as_ref() == Some(&config.state)
                {
                    config.ahead.insert(index, call);
                }
            }
            let Ok(index) = config.ahead.binary_search(&returning) else { break };
            config.ahead.remove(index);
            config.explained += 1;
        }
        config
    }

    /// Linearizes the next candidate and returns the resulting configuration.
    fn choose(&self, choice: &mut ChoicePoint<M::State>) -> Option<ChoicePoint<M::State>> {
        let ChoicePoint { config, tried, unobserved } = choice;
        let pending = &self.pending[config.explained];
        let due = self.calls[self.completed[config.explained]].end;
        loop {
            let completed = pending.get(*tried).map(|&call| (call, None));
            let (call, equivalent) = completed.or_else(|| {
                let call = self.unknown.get(*tried - pending.len()).copied();
                call.filter(|&(call, _)| self.calls[call].start <= due)
            })?;
            *tried += 1;
            let is_ahead = |call| config.ahead.binary_search(&call).is_ok();
            if equivalent.is_some_and(|before| !is_ahead(before)) {
                continue;
            }
            let Err(index) = config.ahead.binary_search(&call) else { continue };
            let Some(state) = self.apply(&config.state, call) else { continue };
            // If the state would be the same without the preceding unknown call, that call need not take
            // effect.
            let is_overwritten = |before| self.apply(before, call).as_ref() == Some(&state);
            let is_noop = completed.is_none() && state == config.state;
            if is_noop || unobserved.as_ref().is_some_and(is_overwritten) {
                continue;
            }
            let mut ahead = config.ahead.clone();
            ahead.insert(index, call);
            let ahead_len = ahead.len();
            let next = self.advance(Configuration { explained: config.explained, state, ahead });
            let is_unobserved =
                completed.is_none() && next.explained == config.explained && next.ahead.len() == ahead_len;
            let unobserved = is_unobserved.then(|| config.state.clone());
            return Some(ChoicePoint { config: next, tried: 0, unobserved });
        }
    }

    /// Builds the result of an exhausted search: the furthest response reached and the states possible there.
    fn violation(&self, visited: HashSet<Configuration<M::State>>) -> SearchResult<'a, M> {
        let furthest = visited.iter().map(|config| config.explained).max().unwrap_or(0);
        let unexplained = self.calls[self.completed[furthest]];
        let first_concurrent =
            self.completed.partition_point(|&returning| self.calls[returning].end < unexplained.start);
        let concurrent = visited.into_iter().filter(|config| config.explained >= first_concurrent);
        SearchResult::Violation { unexplained, states: concurrent.map(|config| config.state).collect() }
    }
}
