// Gives an intermittent test a second run in CI. A failure stands unless test/rerun.txt lists its file.

/** More failures than this suggest a fault rather than chance. */
const maxFailures = 2

/**
 * Runs each failed file that `listed` has again, one at a time, and returns the final results. A result that passed only in its second run has
 * `firstFailure`.
 */
export async function rerunFailures(results, listed, runAgain) {
  if (results.filter(result => result.fail > 0).length > maxFailures) return results
  const final = []
  for (const first of results) {
    if (first.fail === 0 || !listed.has(first.name.split('@')[0])) {
      final.push(first)
      continue
    }
    const second = await runAgain(first.name)
    // Skipping the case that failed is not passing it.
    final.push(second.fail === 0 && second.pass > 0 && second.skip <= first.skip ? { ...second, firstFailure: first.details } : first)
  }
  return final
}
