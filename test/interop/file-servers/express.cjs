// Express as a file server on the first port, and as a router on the second. Each route answers with the path that it was declared for.
const express = require('express')

const [filesPort, routesPort, root] = process.argv.slice(2)
express().set('env', 'test').use(express.static(root)).listen(filesPort, '127.0.0.1')

const router = express().set('env', 'test')
for (const path of ['/private/b.key', '/private/public/', '/private/', '/inbox/'])
  router.get(path.endsWith('/') ? `${path}{*rest}` : path, (_request, response) => response.send(path))
router.listen(routesPort, '127.0.0.1')
