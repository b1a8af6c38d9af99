# A host with apps. Any of the servers will do.
server     = false
datacenter = "west"
retry_join = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
