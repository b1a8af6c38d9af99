module guest-clients

go 1.19
