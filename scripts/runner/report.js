// Prints the results of test files and CI steps. A result has a `name`, the counts `pass`, `fail` and `skip`, `elapsedS`, `cpuS`, and `details` to print.

export const timesOf = ({ elapsedS, cpuS }) => `${elapsedS.toFixed(1)} s, CPU ${cpuS.toFixed(1)} s`

export function printResult(result) {
  console.log(`${result.fail > 0 ? 'not ok' : 'ok'} - ${result.name} # ${timesOf(result)}`)
  if (result.details) console.log(result.details)
}

export function printList(title, lines) {
  if (lines.length > 0) console.log(`\n${title}:\n${lines.map(line => `  ${line}`).join('\n')}`)
}

export const sumOf = (results, field) => results.reduce((sum, result) => sum + result[field], 0)

/** Prints the closing line, and returns the exit code. A run in which nothing passed fails. */
export function printTotal(results, { withSkipped = true } = {}) {
  const [pass, fail, skip] = ['pass', 'fail', 'skip'].map(field => sumOf(results, field))
  console.log(`\n${pass} passed, ${fail} failed${withSkipped && skip > 0 ? `, ${skip} skipped` : ''}`)
  return fail > 0 || pass === 0 ? 1 : 0
}
