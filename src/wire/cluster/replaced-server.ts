/** The advice that proxies, peers and `check` give about a server which was replaced by one restored from its backup. */
export const replacedAdvice =
  'Stop the replaced server, and start the new one. If the new one is lost, restore a backup into an empty data_dir, and repeat the revocations that the backup lacks'
