bind_addr = "127.0.0.1"
acl {
  enabled        = true
  default_policy = "deny"
}
