package migrate

// filesFrom2 converts a role's directory from format 2 to format 3.
func filesFrom2(role string, f files) {
	if role != "host" {
		return
	}
	// Slots lack the user numbers that only the store has, so the leader assigns them again.
	f.remove("slots", "instances", "identities")
	for _, suffix := range hostRecordCopies {
		editHostRecord(f, "gateways.json"+suffix, func(o object) {
			for name, address := range o {
				o[name] = object{"address": address}
			}
		})
	}
}
