Kind    = "service-intentions"
Name    = "api"
Sources = [{ Name = "web", SamenessGroup = "shop", Action = "allow" }]
