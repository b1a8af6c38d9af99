Kind     = "exported-services"
Name     = "default"
Services = [{ Name = "*", Consumers = [{ SamenessGroup = "shop" }] }]
