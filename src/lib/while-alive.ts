/** Keeps the process alive until `work` has ended. The sockets and timers of a proxy may not do so, and the process would end while it waits for them. */
export async function whileAlive<T>(work: Promise<T>): Promise<T> {
  const keeper = setInterval(() => {}, 2 ** 31 - 1)
  try {
    return await work
  } finally {
    clearInterval(keeper)
  }
}
