use super::*;

fn entry(number: usize, bytes: usize) -> (EvaluationKey, Evaluation) {
    let evaluation = Evaluation {
        vms: Vec::new(),
        configurations: None,
        name: None,
        on_failure: OnFailure::default(),
        bytes,
    };
    (EvaluationKey(Sha256Hash::of(&number.to_le_bytes())), evaluation)
}

fn kept(cache: &EvaluationCache, numbers: std::ops::Range<usize>) -> Vec<usize> {
    assert_eq!(cache.order.len(), cache.entries.len());
    numbers.filter(|&number| cache.get(entry(number, 0).0).is_some()).collect()
}

#[test]
fn oldest_entry_is_evicted_at_count_limit() {
    let mut cache = EvaluationCache::default();
    for number in 0..EVALUATIONS_KEPT {
        let (key, evaluation) = entry(number, 1);
        assert!(cache.remember(key, evaluation));
    }
    // Inserting an existing entry makes it the newest.
    let (key, evaluation) = entry(0, 1);
    assert!(cache.remember(key, evaluation.clone()));
    assert!(!cache.remember(key, evaluation), "reinserting the newest entry changes nothing");
    let (key, evaluation) = entry(EVALUATIONS_KEPT, 1);
    cache.remember(key, evaluation);
    let all = 0..EVALUATIONS_KEPT + 1;
    assert_eq!(kept(&cache, all.clone()), all.filter(|&number| number != 1).collect::<Vec<_>>());
}

#[test]
fn size_limit_evicts_oldest_and_oversized_entries() {
    let mut cache = EvaluationCache::default();
    let half = EVALUATIONS_MAX_BYTES / 2;
    for (number, bytes) in [(0, half), (1, half), (2, 1)] {
        let (key, evaluation) = entry(number, bytes);
        cache.remember(key, evaluation);
    }
    assert_eq!(kept(&cache, 0..3), [1, 2]);
    let (key, evaluation) = entry(3, EVALUATIONS_MAX_BYTES + 1);
    cache.remember(key, evaluation);
    assert_eq!(kept(&cache, 0..4), Vec::<usize>::new());
}
