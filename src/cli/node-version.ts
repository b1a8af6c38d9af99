/** Ends the program with one line on a Node that is too old. The launcher imports this first, and is compiled for such versions. */
const [major = 0, minor = 0] = process.versions.node.split('.').map(Number)

// The store needs zlib.crc32 of Node 20.15 and 22.2. The other commands also run on the versions in between.
const lacksStore = (major === 20 && minor < 15) || major === 21 || (major === 22 && minor < 2)

if (major < 20 || (lacksStore && ['up', 'agent', 'dev'].includes(process.argv[2] ?? ''))) {
  process.stderr.write(
    `isthmus needs Node 20.19, or 22.12 or later, but ${process.execPath} is ${process.version}. Install a newer Node.\n`,
  )
  process.exit(1)
}
