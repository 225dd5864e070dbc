//! The fuzz target `hrana`: any bytes must give a request within the limits or a refusal, and never a panic.

use super::{Request, Route, Shape, decode};
use crate::limits::STEPS;

/// Returns true if a route accepts the bytes.
pub fn run(body: &[u8]) -> bool {
    let (shape, in_parts) = (measure(body, usize::MAX), measure(body, 1));
    assert_eq!(shape.overhead().ok(), in_parts.overhead().ok());
    assert_eq!(shape.requests, in_parts.requests);
    let pipeline = check(Route::Pipeline, body);
    // A refusal inside a transaction needs a result for each request. Unknown fields can add to the count.
    assert!(pipeline.is_none_or(|requests| requests <= shape.requests));
    pipeline.or(check(Route::Cursor, body)).is_some()
}

fn measure(body: &[u8], part_bytes: usize) -> Shape {
    let mut shape = Shape::default();
    for part in body.chunks(part_bytes) {
        shape.add(part);
    }
    shape
}

/// Returns the number of requests, unless the body is refused.
fn check(route: Route, body: &[u8]) -> Option<usize> {
    let requests = decode(route, body).ok()?.requests;
    for request in &requests {
        let Request::Batch(steps) = request else { continue };
        assert!(requests.len() + steps.len() <= STEPS);
        let outcomes: Vec<_> = [Some(Ok(())), Some(Err(())), None]
            .into_iter()
            .cycle()
            .take(steps.len())
            .collect();
        for (index, step) in steps.iter().enumerate() {
            // A condition depends only on earlier steps.
            let holds = |known: &[_]| step.condition.as_ref().map(|it| it.holds(known, true));
            assert_eq!(holds(&outcomes[..index]), holds(&outcomes));
        }
    }
    Some(requests.len())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use dqlitepy_random::{Random, chosen_seed};

    use super::run;

    #[test]
    fn the_corpus_and_its_mutations_are_decoded_or_refused() {
        let folder = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../fuzz/corpus/hrana")).unwrap();
        let mut corpus: Vec<_> = folder.map(|entry| fs::read(entry.unwrap().path()).unwrap()).collect();
        corpus.sort();
        assert!(corpus.iter().filter(|body| run(body)).count() >= 4);
        let mut random = Random::new(chosen_seed(1));
        let accepted = (0..3000).filter(|_| {
            let (mut body, donor) = (
                corpus[random.index(corpus.len())].clone(),
                &corpus[random.index(corpus.len())],
            );
            let (at, from) = (random.index(body.len()), random.index(donor.len()));
            if random.chance(500) {
                body[at] ^= 1 << random.below(8);
            } else {
                let end = body.len().min(at + random.index(8));
                body.splice(at..end, donor[from..].iter().copied().take(random.index(30)));
            }
            run(&body)
        });
        assert!((100..2900).contains(&accepted.count()));
    }
}
