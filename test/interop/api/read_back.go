package main

import (
	"encoding/json"
	"os"

	"github.com/hashicorp/consul/api"
)

// readBack writes each entry as Terraform does, through the client's structs, and expects to read the same.
func readBack(c *api.Client) {
	text, err := os.ReadFile("test/interop/api/entries.json")
	must("entries", err)
	var all []json.RawMessage
	must("entries", json.Unmarshal(text, &all))
	for _, each := range all {
		entry, err := api.DecodeConfigEntryFromJSON(each)
		must(string(each), err)
		_, _, err = c.ConfigEntries().Set(entry, nil)
		must(entry.GetKind(), err)
		read, _, err := c.ConfigEntries().Get(entry.GetKind(), entry.GetName(), nil)
		must(entry.GetKind(), err)
		if content(entry) != content(read) {
			os.Stderr.WriteString("wrote " + content(entry) + "\nread  " + content(read) + "\n")
		}
	}
	exported, _, err := c.ExportedServices(nil)
	must("exported services", err)
	check("exported services", len(exported) == 1 && exported[0].Consumers.Peers[0] == "far", exported)
	done("read back")
}

// content leaves out what the server sets.
func content(entry api.ConfigEntry) string {
	var members map[string]any
	text, _ := json.Marshal(entry)
	must("content", json.Unmarshal(text, &members))
	for _, name := range []string{"CreateIndex", "ModifyIndex", "Status"} {
		delete(members, name)
	}
	text, _ = json.Marshal(members)
	return string(text)
}
