#!/usr/bin/env node
/**
 * The entry point, built as dist/bin/isthmus.js. It runs the smallest bundle of main.ts that contains the command. The bundles are defined
 * in scripts/build-program.js.
 */
import './node-version.ts'
import { existsSync, realpathSync } from 'node:fs'
import { join } from 'node:path'
import { runCached, startedMs } from './code-cache.ts'
import { stepsVariable } from './commands/up/steps-channel.ts'
import { compactWhenIdle } from './idle-collection.ts'
import { runProxy } from './proxy-runtime.ts'
import { largeHeapGrowthPercent, mayTuneHeap, setGrowth } from './v8.ts'

const bundles = new Map([
  ['agent', 'server'],
  ['dev', 'agent'],
  ['sidecar', 'proxy'],
  ['gateway', 'proxy'],
  ['run', 'proxy'],
  ['pod-proxy', 'proxy'],
  ...['catalog', 'config', 'kv', 'intention', 'members', 'peering'].map(name => [name, 'catalog'] as const),
])

// pm2 loads this file from its own script. Correct argv[1] in that case, because workers and hot restarts are started with that path.
const started = process.argv[1] ?? ''
if (!existsSync(started) || realpathSync.native(started) !== import.meta.filename) process.argv[1] = import.meta.filename

const args = process.argv.slice(2)
const command = args.find(arg => !arg.startsWith('-')) ?? ''
// Help gets its own code cache. It runs little of a command's code, so a cache written by it would be of little use to the command.
const isHelp = !/^[a-z-]+$/.test(command) || args.some(arg => /^--?h(?:elp)?$/.test(arg))
const isSupervisor = args[0] === 'up' && args.some(arg => /^--?foreground$/.test(arg)) && process.env[stepsVariable] === undefined
// If the command is not the first argument, the program loads all commands, and only the agent bundle has them all.
const bundle = bundles.has(command) ? (bundles.get(args[0]!) ?? 'agent') : isSupervisor ? 'supervisor' : 'commands'
const run = () => runCached(join(import.meta.dirname, 'program', `${bundle}.cjs`), isHelp ? `help-${bundle}` : command)
if (bundles.get(command) === 'proxy')
  runProxy(run, { servesMany: command === 'gateway' || (command === 'sidecar' && args.some(arg => /^--?all$/.test(arg))) })
else run()
// This timer must follow that of the code cache, which is valid only for V8's initial flags.
if (command === 'agent' && mayTuneHeap()) {
  setTimeout(() => setGrowth(largeHeapGrowthPercent()), startedMs).unref()
  compactWhenIdle(-Infinity)
}
