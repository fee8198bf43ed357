//! Matches names against the patterns of Redis' KEYS and SCAN.
//!
//! `*` matches any bytes and `?` any single byte. `[a-c]` matches a byte of the set, and `[^abc]` a
//! byte that is not in it. After `\`, the next byte matches itself. A set without `]` ends with the
//! pattern.
//!
//! A matcher that goes back to every star takes exponential time for patterns such as `*a*a*a*b`.
//! This one goes back only to the last star, which is sufficient. Usually that takes about one step
//! for each byte, but it can take the product of both lengths. So after too many steps, it tracks
//! all possible positions in the pattern at once, 64 of them in a machine word. Without this, a few
//! long names and a long pattern could keep a node busy for seconds.

/// The bitset is used after this many steps, and [`STEPS_PER_BYTE`] more for each byte of the pattern
/// and the name.
const MANY_STEPS: usize = 1 << 10;
const STEPS_PER_BYTE: usize = 3;

/// The position of the first byte of a pattern that doesn't just stand for itself.
pub(crate) fn first_special(pattern: &[u8]) -> Option<usize> {
    pattern.iter().position(|byte| b"*?[\\".contains(byte))
}

/// A pattern that can be matched against many names.
pub struct Pattern<'a> {
    text: &'a [u8],
    /// The parsed pattern, made when the first name takes too many steps. Parsing it for every such
    /// name would be slow.
    elements: Option<Elements<'a>>,
}

impl<'a> Pattern<'a> {
    /// Takes the text of a pattern. Every text is a valid pattern.
    pub fn new(text: &'a [u8]) -> Self {
        Self { text, elements: None }
    }

    /// Whether the pattern matches the whole name.
    pub fn matches(&mut self, name: &[u8]) -> bool {
        let steps = MANY_STEPS + STEPS_PER_BYTE * (self.text.len() + name.len());
        if self.elements.is_none()
            && let Some(matches) = match_with_backtracking(self.text, name, steps)
        {
            return matches;
        }
        self.elements.get_or_insert_with(|| Elements::of(self.text)).match_with_bitset(name)
    }
}

/// The elements of a pattern, with bitsets that have a bit for each element and one for the end.
struct Elements<'a> {
    /// For each element, the rest of the pattern that begins with it. Consecutive stars are one
    /// element.
    all: Vec<&'a [u8]>,
    stars: Vec<u64>,
    /// For each byte, the elements that match it. A set is made when its byte first occurs.
    matching: [Option<Vec<u64>>; 256],
}

impl<'a> Elements<'a> {
    fn of(pattern: &'a [u8]) -> Self {
        let mut all = Vec::new();
        let mut rest = pattern;
        while !rest.is_empty() {
            if !is_star(rest) || !all.last().copied().is_some_and(is_star) {
                all.push(rest);
            }
            let (length, _) = match_one(rest, 0);
            rest = &rest[length..];
        }

        let stars = set_of(&all, is_star);
        Self { all, stars, matching: [const { None }; 256] }
    }

    /// Reads the name byte by byte, and keeps the set of elements that can match the next byte.
    fn match_with_bitset(&mut self, name: &[u8]) -> bool {
        let Self { all, stars, matching } = self;
        let mut next = vec![0; stars.len()];
        next[0] = 1;
        skip_stars(&mut next, stars);

        for &byte in name {
            let matching = matching[usize::from(byte)].get_or_insert_with(|| {
                set_of(all, |element| !is_star(element) && match_one(element, byte).1)
            });

            // An element that matches makes its successor possible. A star stays possible.
            let mut carry = 0;
            for ((next, matching), stars) in next.iter_mut().zip(matching).zip(&*stars) {
                let matched = *next & *matching;
                *next = matched << 1 | carry | (*next & stars);
                carry = matched >> 63;
            }

            skip_stars(&mut next, stars);
            if next.iter().all(|&set| set == 0) {
                return false;
            }
        }

        // The name matches if the end of the pattern was reached.
        next[all.len() / 64] >> (all.len() % 64) & 1 == 1
    }
}

fn is_star(element: &[u8]) -> bool {
    element[0] == b'*'
}

fn set_of(all: &[&[u8]], is_in: impl Fn(&[u8]) -> bool) -> Vec<u64> {
    let mut set = vec![0; all.len() / 64 + 1];
    for (i, _) in all.iter().enumerate().filter(|(_, element)| is_in(element)) {
        set[i / 64] |= 1 << (i % 64);
    }
    set
}

/// Adds the elements after a star to the set, because a star may match nothing.
fn skip_stars(next: &mut [u64], stars: &[u64]) {
    let mut carry = 0;
    for (next, stars) in next.iter_mut().zip(stars) {
        let skipped = *next & stars;
        *next |= skipped << 1 | carry;
        carry = skipped >> 63;
    }
}

/// Returns `None` if it would have to read more than `steps` bytes of the pattern.
fn match_with_backtracking(pattern: &[u8], name: &[u8], mut steps: usize) -> Option<bool> {
    let mut pattern_at = 0;
    let mut name_at = 0;
    // The position after the last star, and where in the name its match ends so far.
    let mut retry: Option<(usize, usize)> = None;
    loop {
        if pattern.get(pattern_at) == Some(&b'*') {
            pattern_at += 1;
            retry = Some((pattern_at, name_at));
            continue;
        }
        if pattern_at == pattern.len() && name_at == name.len() {
            return Some(true);
        }

        let (length, matched) =
            name.get(name_at).map_or((0, false), |&byte| match_one(&pattern[pattern_at..], byte));
        steps = steps.checked_sub(length.max(1))?;
        match (matched, retry) {
            (true, _) => {
                pattern_at += length;
                name_at += 1;
            }
            // The last star takes one more byte.
            (false, Some((after_star, star_end))) if star_end < name.len() => {
                pattern_at = after_star;
                name_at = star_end + 1;
                retry = Some((pattern_at, name_at));
            }
            (false, _) => return Some(false),
        }
    }
}

/// Returns the length of the pattern's first element, and whether it matches the byte.
fn match_one(pattern: &[u8], byte: u8) -> (usize, bool) {
    match pattern {
        [] => (0, false),
        [b'?', ..] => (1, true),
        [b'[', rest @ ..] => {
            let (length, matched) = match_set(rest, byte);
            (1 + length, matched)
        }
        [b'\\', literal, ..] => (2, *literal == byte),
        [literal, ..] => (1, *literal == byte),
    }
}

/// Returns the length of a set, and whether it matches the byte.
fn match_set(set: &[u8], byte: u8) -> (usize, bool) {
    let inverted = set.first() == Some(&b'^');
    let mut at = usize::from(inverted);
    let mut found = false;
    loop {
        let (length, matched) = match &set[at..] {
            [] => return (at, found != inverted),
            [b']', ..] => return (at + 1, found != inverted),
            [b'\\', literal, ..] => (2, *literal == byte),
            [from, b'-', to, ..] => (3, (*from.min(to)..=*from.max(to)).contains(&byte)),
            [literal, ..] => (1, *literal == byte),
        };
        at += length;
        found |= matched;
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    use super::*;

    fn matches(pattern: &str, name: &str) -> bool {
        Pattern::new(pattern.as_bytes()).matches(name.as_bytes())
    }

    /// The results are those of redis-server 7.0, asked by KEYS with one stored key.
    #[test]
    fn patterns_match_as_in_redis() {
        let matching: &[(&str, &str)] = &[
            ("", ""),
            ("*", ""),
            ("*", "anything"),
            ("h?llo", "hello"),
            ("h*llo", "hllo"),
            ("h*llo", "heeello"),
            ("h[ae]llo", "hallo"),
            ("h[^e]llo", "hallo"),
            ("h[a-b]llo", "hbllo"),
            ("h[b-a]llo", "hallo"),
            ("\\*", "*"),
            ("a\\", "a\\"),
            ("[a", "a"),
            ("[\\]]", "]"),
            ("**a**", "bab"),
            ("*a*b", "aXbab"),
            ("[a-]", "]"),
            ("[a\\", "\\"),
            ("[^", "x"),
        ];
        let different: &[(&str, &str)] = &[
            ("", "a"),
            ("?", ""),
            ("h?llo", "hllo"),
            ("h[^e]llo", "hello"),
            ("h[ae]llo", "hillo"),
            ("\\*", "a"),
            ("*b", "ba"),
            ("*a*a*a*a*a*a*a*a*b", "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"),
            ("[", "["),
            ("[a-]", "-"),
            ("[]a]", "]a]"),
            ("[a-\\]]", "]"),
        ];

        for (pattern, name) in matching {
            assert!(matches(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in different {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
    }

    #[test]
    fn both_matchers_agree_on_long_patterns() {
        let mut rng = SmallRng::seed_from_u64(2);
        let mut matched = 0;
        for _ in 0..2000 {
            let name: Vec<u8> = (0..300).map(|_| rng.random_range(b'a'..=b'b')).collect();
            // The name, with up to five bytes replaced. Its elements fill several machine words.
            let mut pattern = name.clone();
            for _ in 0..rng.random_range(0..6) {
                let at = rng.random_range(0..pattern.len());
                pattern[at] = *b"a?*".get(rng.random_range(0..3)).unwrap();
            }

            let expected = match_with_backtracking(&pattern, &name, usize::MAX).unwrap();
            let by_bitset = Elements::of(&pattern).match_with_bitset(&name);
            assert_eq!(by_bitset, expected, "{pattern:?} {name:?}");
            matched += u32::from(expected);
        }
        assert!((100..1900).contains(&matched), "{matched}");
    }

    #[test]
    fn only_a_match_that_takes_many_steps_needs_the_bitset() {
        let id = "a".repeat(200);
        let usual = format!("user:{id}:*");
        let awkward = format!("*{id}b");
        let name = format!("user:{id}:{id}b");
        for (text, needs_bitset) in [(usual, false), (awkward, true)] {
            let mut pattern = Pattern::new(text.as_bytes());
            assert!(pattern.matches(name.as_bytes()) && !pattern.matches(b"other"));
            assert!(!pattern.matches(id.repeat(3).as_bytes()));
            assert_eq!(pattern.elements.is_some(), needs_bitset, "{text}");
        }
    }

    /// A simple but slow matcher: it tries every possible length for each star.
    fn matches_slowly(pattern: &[u8], name: &[u8]) -> bool {
        let then = |rest: &[u8], fits: bool| fits && matches_slowly(rest, &name[1..]);
        match (pattern, name) {
            ([], _) => name.is_empty(),
            ([b'*', rest @ ..], _) => (0..=name.len()).any(|n| matches_slowly(rest, &name[n..])),
            (_, []) => false,
            ([b'?', rest @ ..], _) => then(rest, true),
            ([b'\\', byte, rest @ ..], _) => then(rest, *byte == name[0]),
            ([b'[', b'^', set @ ..], _) => {
                let (found, rest) = find_slowly(set, name[0]);
                then(rest, !found)
            }
            ([b'[', set @ ..], _) => {
                let (found, rest) = find_slowly(set, name[0]);
                then(rest, found)
            }
            ([byte, rest @ ..], _) => then(rest, *byte == name[0]),
        }
    }

    fn find_slowly(set: &[u8], byte: u8) -> (bool, &[u8]) {
        let (found, rest) = match set {
            [] => return (false, set),
            [b'\\', literal, rest @ ..] => (*literal == byte, rest),
            [b']', rest @ ..] => return (false, rest),
            [a, b'-', z, rest @ ..] => ((*a.min(z)..=*a.max(z)).contains(&byte), rest),
            [literal, rest @ ..] => (*literal == byte, rest),
        };
        let (more, rest) = find_slowly(rest, byte);
        (found || more, rest)
    }

    #[test]
    #[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
    fn random_patterns_match_as_in_the_simple_matcher() {
        let mut rng = SmallRng::seed_from_u64(1);
        let mut generate = |from: &[u8], most: usize| -> Vec<u8> {
            let length = rng.random_range(0..=most);
            (0..length).map(|_| from[rng.random_range(0..from.len())]).collect()
        };

        let mut matched = 0;
        for _ in 0..200_000 {
            let pattern = generate(b"ab**?[]^-\\", 8);
            let name = generate(b"aab]-\\", 6);
            let expected = matches_slowly(&pattern, &name);
            assert_eq!(Pattern::new(&pattern).matches(&name), expected, "{pattern:?} {name:?}");
            assert_eq!(
                Elements::of(&pattern).match_with_bitset(&name),
                expected,
                "{pattern:?} {name:?}"
            );
            matched += u32::from(expected);
        }
        assert!(matched > 1000, "{matched}");
    }
}
