Kind               = "sameness-group"
Name               = "shop"
DefaultForFailover = true
IncludeLocal       = true
Members            = [{ Peer = "west" }, { Peer = "north" }]
