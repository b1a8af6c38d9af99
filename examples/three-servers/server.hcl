# The same on all three servers. Each has a member of etcd beside it.
server     = true
datacenter = "west"

store {
  etcd {
    endpoints = ["https://10.0.0.1:2379", "https://10.0.0.2:2379", "https://10.0.0.3:2379"]
    ca_file   = "/run/tls/consul-agent-ca.pem"
    cert_file = "/run/tls/west-server-consul-0.pem"
    key_file  = "/run/tls/west-server-consul-0-key.pem"
  }
}

# No ACLs and no HTTPS, to keep this example short. A real cluster should stay secure (docs/tls.md).
secure = false
