/** The parts of gRPC's wire format that a client without a gRPC library needs. */

const codeNames = `OK Canceled Unknown InvalidArgument DeadlineExceeded NotFound AlreadyExists PermissionDenied ResourceExhausted
  FailedPrecondition Aborted OutOfRange Unimplemented Internal Unavailable DataLoss Unauthenticated`.split(/\s+/)

/** Returns the name of a `grpc-status` value. */
export function grpcCodeName(code: unknown): string {
  return (/^\d+$/.test(String(code)) ? codeNames[Number(code)] : undefined) ?? 'Unknown'
}

/** Decodes the percent-encoding of a `grpc-message`, if it is validly encoded. */
export function decodeGrpcMessage(message: string): string {
  try {
    return decodeURIComponent(message)
  } catch {
    return message
  }
}

/** Prefixes an uncompressed message with its length. */
export function grpcFrame(message: Buffer): Buffer {
  const head = Buffer.alloc(5)
  head.writeUInt32BE(message.length, 1)
  return Buffer.concat([head, message])
}
