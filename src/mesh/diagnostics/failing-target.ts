/** Finds the target whose responses have failed. After a failover, that is not the target which now gets the calls. */

interface Calls<Served> {
  errors: number
  servedBy?: readonly Served[] | undefined
  avoided?: readonly { endpoint?: string | undefined }[] | undefined
}

/** Returns the target that has caused most errors. `current` is returned only if the calls are not known to have gone elsewhere. */
export function failingTarget<Target, Served extends Target & { errors: number }>(
  { errors, servedBy, avoided = [] }: Calls<Served>,
  current: Target | undefined,
): Target | undefined {
  if (servedBy) return servedBy.find(each => each.errors * 2 > errors)
  return avoided.some(({ endpoint }) => endpoint === undefined) ? undefined : current
}
