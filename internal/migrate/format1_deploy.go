package migrate

import "strings"

// recordsFrom1 converts a store from format 1 to format 2. Most of it renames fields.
func recordsFrom1(r *records) error {
	clusterFrom1(r)
	discoveryFrom1(r)
	servicesFrom1(r)
	return nil
}

func clusterFrom1(r *records) {
	r.move("leader", "beat", "leader", "heartbeat")
	r.move("leader", "authority", "leader", "ca")
	r.renameFields("leader", names{"taken": "acquiredAt"})
	// The CA names this trust domain, which is that of a cluster without a region.
	r.add("leader", "region", object{"name": "", "trustDomain": "fairlead"})

	r.renameFields("host", names{"entered": "joined"})
	r.renameFields("gateway", names{"poll": "hostAddress", "serves": "serving", "keeps": "persisted", "entered": "joined"})

	r.convert("caller", func(o object) {
		o.rename(names{"times": "count"})
		o["role"] = "caller"
	})
	for _, name := range r.names("caller") {
		r.move("caller", name, "identity", "caller."+name)
	}
	// Format 1 recorded the other identities only in the tokens with which they joined.
	r.edit("token", func(id string, token object) {
		if role, name, ok := strings.Cut(strings.TrimPrefix(token.text("usedBy"), "spiffe://fairlead/"), "/"); ok {
			r.add("identity", role+"."+name, object{"role": role, "name": name, "at": token["createdAt"], "token": id, "count": 1})
		}
	})
}

func servicesFrom1(r *records) {
	for _, name := range r.names("desired") {
		addOwner(r, name, "host")
		// Gateways served a service whatever its allowed callers were. Now they need an exposure for that.
		if len(r.get("policy", name).list("allowedCallers")) > 0 {
			r.add("exposure", name, object{"service": name})
		}
	}
	r.convert("desired", func(o object) {
		o.rename(names{"round": "restartGeneration", "asked": "requestedGeneration", "before": "previousSettings"})
		templateFrom1(o.child("template"))
	})
	r.convert("revision", func(o object) {
		o.rename(names{"minted": "uid", "round": "restartGeneration"})
		templateFrom1(o.child("template"))
		o["digest"] = templateDigest(o.child("template"), r.incarnation)
	})
	r.renameFields("catalog", names{"round": "restartGeneration"})
	r.convert("routes", func(o object) {
		for _, published := range append(o.children("earlier"), o) {
			for _, split := range published.child("plan").children("splits") {
				split.rename(names{"minted": "revisionUIDs"})
			}
		}
	})
	r.convert("saga", sagaFrom1)
}

// addOwner reserves a service's name for the source of its instances.
func addOwner(r *records, service, source string) {
	r.add("owner", service, object{"service": service, "source": source})
}

func templateFrom1(t object) {
	if path := t.text("readyPath"); path != "" {
		t["probes"] = object{"readiness": object{"type": "http", "path": path}}
	}
	delete(t, "readyPath")
}

func sagaFrom1(o object) {
	o.rename(names{"held": "pauseReason"})
	for _, step := range o.children("steps") {
		step.rename(names{"began": "started"})
	}
	effects := o.child("effects")
	effects.rename(names{"wanted": "desired traffic", "hold until": "queue until"})
	if traffic := effects.text("desired traffic"); traffic != "" {
		effects["desired traffic"] = traffic + " false" // whether the service is cluster-local
	}
	if o.text("kind") != "traffic" {
		return
	}
	// Format 1 had two definitions of this saga. Its second is the first of format 2.
	if o.number("definition") == 1 {
		o["steps"] = append([]any{object{"name": "capacity"}}, o.list("steps")...)
	}
	o["definition"] = 1
}
