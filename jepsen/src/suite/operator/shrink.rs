//! Shrinks the steps of a failure to a few that still fail.

/// Removes ever smaller runs of steps, as long as `fails` holds for the rest. Calls it at most `tries_max` times.
pub async fn shrink(
    mut steps: Vec<usize>,
    tries_max: usize,
    mut fails: impl AsyncFnMut(&[usize]) -> bool,
) -> Vec<usize> {
    let (mut length, mut tries) = (steps.len().div_ceil(2), 0);
    while length > 0 {
        // The last step has shown the failure, so it stays.
        let mut start = 0;
        while start + length < steps.len() && tries < tries_max {
            let rest = [&steps[..start], &steps[start + length..]].concat();
            tries += 1;
            if fails(&rest).await {
                steps = rest;
            } else {
                start += length;
            }
        }
        length /= 2;
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_steps_that_the_failure_needs_remain() {
        for needed in [&[11][..], &[0, 11], &[2, 3, 7, 11]] {
            let fails = async |steps: &[usize]| needed.iter().all(|it| steps.contains(it));
            assert_eq!(shrink((0..12).collect(), 100, fails).await, needed);
        }
    }
}
