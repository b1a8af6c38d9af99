/** Keeps the URLs of the webhooks of `isthmus up`, which are secrets, out of messages and out of the process list. */

export const hooks = ['notify', 'heartbeat'] as const

/** Returns command-line arguments without the URLs of these flags. */
export function withoutHookUrls(args: readonly string[]): string[] {
  const isHookFlag = (arg = '') => hooks.some(hook => arg.split('=')[0] === `--${hook}`)
  return args.map((arg, i) => (isHookFlag(arg) || isHookFlag(args[i - 1]) ? arg.replace(/https?:.*/is, 'URL') : arg))
}

/** The title replaces the arguments in the process list, where `up --foreground` would show them for as long as it runs. */
export function hideHookUrls(): void {
  if (withoutHookUrls(process.argv).some((arg, i) => arg !== process.argv[i])) process.title = 'isthmus up'
}
