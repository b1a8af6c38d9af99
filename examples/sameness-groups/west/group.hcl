Kind               = "sameness-group"
Name               = "shop"
DefaultForFailover = true
IncludeLocal       = true
Members            = [{ Peer = "east" }, { Peer = "north" }]
