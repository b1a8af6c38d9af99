/** Opens the agent's log: standard error, and also a file and syslog if they are configured. */
import { MeshError, messageOf } from '../../../lib/errors.ts'
import { createLogger, LogTap, logText, parseLogLine, type Logger } from '../../../lib/log.ts'
import { LogFile } from '../../lib/log-file.ts'
import { LogOutput, type LogSink } from '../../../lib/output/log-output.ts'
import { Syslog } from '../../lib/syslog.ts'
import type { AgentConfig } from '../../config/load.ts'

export interface AgentLog {
  logger: Logger
  /** Streams the log to clients of /v1/agent/monitor. */
  tap: LogTap
  /** Closes the log file; the next line opens it again, under the same name. For log rotation. */
  reopen(): void
  close(): void
}

type LogConfig = Pick<
  AgentConfig,
  'logLevel' | 'logJson' | 'logFile' | 'logRotateBytes' | 'logRotateDurationMs' | 'logRotateMaxFiles' | 'enableSyslog' | 'syslogFacility'
>

export function openAgentLog(config: LogConfig): AgentLog {
  const file = config.logFile === undefined || config.logFile === '' ? undefined : openFile(config, config.logFile)
  const syslog = config.enableSyslog ? Syslog.open(config.syslogFacility) : undefined
  const sinks: LogSink[] = [new LogOutput(2), ...(file ? [file] : []), ...(syslog ? [syslog] : [])]
  const shown = (line: string) => {
    const parsed = config.logJson === false ? parseLogLine(line) : undefined
    return parsed ? logText(parsed) : line
  }
  const tap = new LogTap({
    write(line) {
      const text = shown(line)
      for (const sink of sinks) sink.write(text)
    },
  })
  const logger = createLogger({ level: config.logLevel, stream: tap })
  if (config.enableSyslog && !syslog) logger.warn('enable_syslog: this system has no syslog; the log goes to standard error')
  const close = () => {
    file?.close()
    syslog?.close()
  }
  return { logger, tap, reopen: () => file?.close(), close }
}

function openFile(config: LogConfig, path: string): LogFile {
  const file = new LogFile({
    path,
    maxBytes: config.logRotateBytes,
    maxAgeMs: config.logRotateDurationMs,
    keep: config.logRotateMaxFiles,
  })
  try {
    file.open()
  } catch (error) {
    throw new MeshError('invalid', `log_file: ${messageOf(error)}; name a file that this user can write`, { cause: error })
  }
  return file
}
