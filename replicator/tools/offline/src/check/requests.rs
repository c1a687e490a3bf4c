//! A simple fuzzer that generates requests for an arbitrary module.
//!
//! If the module describes its methods, nearly all requests are calls of them ([`super::typed`]). Otherwise a request
//! is text built from common words and the module's data segments, random bytes, or a mutation of an earlier request.
//! Requests with a novel response join the corpus for later mutation. The generator is seeded by the module's hash, so
//! runs are reproducible.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use replicator_types::{ModuleHash, Seed};
use wasmparser::{Parser, Payload};
use xxhash_rust::xxh3::xxh3_64;

use super::{Example, typed::Methods};

/// Words that start requests in many protocols.
const VERBS: [&str; 24] = [
    "add", "get", "set", "put", "del", "delete", "remove", "list", "inc", "dec", "incr", "push", "pop", "append",
    "insert", "update", "create", "read", "write", "clear", "count", "sum", "show", "echo",
];
/// Names in generated requests. The set is small, so that requests often refer to the same objects.
const NAMES: [&str; 6] = ["a", "b", "c", "alice", "bob", "x"];
/// Limits on the number and length of the words harvested from the module's data segments.
const WORDS_MAX: usize = 256;
const WORD_BYTES: std::ops::RangeInclusive<usize> = 2..=16;
/// Capacity of the corpus of earlier requests that are repeated or mutated.
const CORPUS_MAX: usize = 64;
/// Maximum number of response hashes kept for detecting novel responses.
const ANSWERS_MAX: usize = 100_000;

/// A splitmix64 generator, seeded by the module's hash.
pub(super) struct ModuleRandom(u64);

impl ModuleRandom {
    pub(super) fn of(module: ModuleHash) -> Self {
        Self(module.0.iter().fold(0, |seed, byte| seed << 8 ^ seed >> 56 ^ u64::from(*byte)))
    }

    pub(super) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    pub(super) fn below(&mut self, bound: usize) -> usize {
        (self.next() % bound.max(1) as u64) as usize
    }

    pub(super) fn one<'a, T>(&mut self, of: &'a [T]) -> &'a T {
        &of[self.below(of.len())]
    }

    /// Pushes `new` to `kept`, or overwrites a random item if `kept` already has `max` items.
    pub(super) fn keep<T>(&mut self, kept: &mut Vec<T>, new: T, max: usize) {
        if kept.len() < max {
            kept.push(new);
        } else {
            kept[self.below(max)] = new;
        }
    }

    pub(super) fn seed(&mut self) -> Seed {
        let halves = [self.next().to_le_bytes(), self.next().to_le_bytes()];
        Seed(std::array::from_fn(|i| halves[i / 8][i % 8]))
    }
}

pub(super) struct Requests {
    /// The module's methods, if it describes them.
    pub(super) methods: Option<Methods>,
    /// Example requests from the module's author, which are sent first, in this order.
    given: VecDeque<Bytes>,
    words: Vec<String>,
    /// The fuzzing corpus: earlier requests that produced a novel response.
    corpus: Vec<Bytes>,
    answers: BTreeSet<u64>,
}

impl Requests {
    pub(super) fn for_module(module: &[u8], interface: &str, given: &[Example]) -> Self {
        Self {
            methods: Methods::read(interface),
            given: given.iter().map(|example| example.request.clone()).collect(),
            words: words(module),
            corpus: Vec::new(),
            answers: BTreeSet::new(),
        }
    }

    pub(super) fn next(&mut self, random: &mut ModuleRandom) -> Bytes {
        if let Some(given) = self.given.pop_front() {
            return given;
        }
        if let Some(methods) = &self.methods {
            match random.below(32) {
                0 => {} // Also try a request that may be invalid.
                1..=4 if !self.corpus.is_empty() => return random.one(&self.corpus).clone(),
                _ => return methods.call(random),
            }
        }
        match random.below(10) {
            0 => (0..random.below(64)).map(|_| random.next() as u8).collect(),
            1..=5 if !self.corpus.is_empty() => self.mutate_earlier_request(random),
            _ => self.text(random).into(),
        }
    }

    /// Adds `request` to the corpus if its response is novel, and harvests argument values for later method calls.
    pub(super) fn learn(&mut self, request: &Bytes, answer: &[u8], random: &mut ModuleRandom) {
        if let Some(methods) = &mut self.methods {
            methods.learn(request, answer, random);
            if !answer.starts_with(b"{\"ok\"") {
                return;
            }
        }
        if self.answers.len() < ANSWERS_MAX && self.answers.insert(xxh3_64(answer)) {
            random.keep(&mut self.corpus, request.clone(), CORPUS_MAX);
        }
    }

    fn text(&self, random: &mut ModuleRandom) -> String {
        let own = !self.words.is_empty() && random.below(3) == 0;
        let verb = if own { random.one(&self.words).as_str() } else { *random.one(&VERBS) };
        let name = random.one(&NAMES);
        match random.below(5) {
            0 => verb.to_owned(),
            1 => format!("{verb} {name}"),
            2 => format!("{verb} {name} {}", random.one(&NAMES)),
            _ => format!("{verb} {name} {}", random.below(1_000)),
        }
    }

    fn mutate_earlier_request(&self, random: &mut ModuleRandom) -> Bytes {
        let mut request = random.one(&self.corpus).to_vec();
        match (std::str::from_utf8(&request), random.below(8)) {
            (_, 0) => request.truncate(random.below(request.len() + 1)),
            (_, 1) if !request.is_empty() => {
                let at = random.below(request.len());
                request[at] ^= 1 << random.below(8);
            }
            (_, 2) => {} // Repeats the request.
            (Ok(text), _) => return self.other_word(text, random).into(),
            (Err(_), _) => request.extend_from_slice(&random.next().to_le_bytes()[..random.below(8)]),
        }
        request.into()
    }

    /// Replaces one word of a request.
    fn other_word(&self, text: &str, random: &mut ModuleRandom) -> String {
        let mut words: Vec<&str> = text.split(' ').collect();
        let at = random.below(words.len());
        let number = random.below(1_000).to_string();
        words[at] = match random.below(3) {
            0 if at == 0 => *random.one(&VERBS),
            0 | 1 => *random.one(&NAMES),
            _ => &number,
        };
        words.join(" ")
    }
}

/// Harvests words from the module's data segments, as a fuzzing dictionary.
fn words(module: &[u8]) -> Vec<String> {
    let mut words = Vec::new();
    for payload in Parser::new(0).parse_all(module).map_while(Result::ok) {
        let Payload::DataSection(section) = payload else { continue };
        for data in section.into_iter().filter_map(Result::ok) {
            for word in data.data.split(|byte| !byte.is_ascii_alphabetic()) {
                let Ok(word) = std::str::from_utf8(word) else { continue };
                let word = word.to_ascii_lowercase();
                if WORD_BYTES.contains(&word.len()) && !words.contains(&word) {
                    words.push(word);
                }
                if words.len() == WORDS_MAX {
                    return words;
                }
            }
        }
    }
    words
}
