Kind    = "service-intentions"
Name    = "api"
Sources = [{ Name = "web", Partition = "team-b", Action = "allow" }]
