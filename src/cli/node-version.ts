/** Ends the program with one line on a Node that is too old. The launcher imports this first, and is compiled for such versions. */
if (parseInt(process.versions.node) < 26) {
  process.stderr.write(`isthmus needs Node 26 or later, but ${process.execPath} is ${process.version}. Install a newer Node.\n`)
  process.exit(1)
}
