/** Reports what a benchmark is doing. It writes to standard error, so that standard output has only the results. */
export function progress(text: string): void {
  console.error(`[${Math.round(process.uptime())} s] ${text}`)
}
