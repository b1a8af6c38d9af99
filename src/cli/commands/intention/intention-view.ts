/** An intention as the HTTP API returns it. */
export interface IntentionView {
  ID?: string
  SourceName: string
  SourcePeer?: string
  SourceSamenessGroup?: string
  SourcePartition?: string
  DestinationPartition?: string
  DestinationName: string
  Action?: string
  Permissions?: unknown[] | null
  Precedence: number
  Description?: string
  Meta?: Record<string, string> | null
  CreatedAt?: string
}
