/** The common part of the runners whose processes are children of an `isthmus up --foreground`, and so have its user and its output. */
export abstract class UserRunner {
  logPlace(): string {
    return 'the output of "isthmus up --foreground"'
  }

  userText(): string {
    return 'this user'
  }

  demandReadable(): void {}

  demandRootProgram(): void {}

  definition(): string {
    return ''
  }

  remountDirectories(): Promise<boolean> {
    return Promise.resolve(false)
  }

  uninstall(): void {}
}
