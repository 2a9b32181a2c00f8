package migrate

import (
	"cmp"
	"maps"
	"strconv"
	"strings"
	"time"
)

// makeResource replaces the content of o with a resource, which is how format 3 stores configuration.
func makeResource(o object, by string, spec object) {
	clear(o)
	maps.Copy(o, newResource(by, spec))
}

// newResource marks a resource as edited, because no manifest of a set has declared it.
func newResource(by string, spec object) object {
	return object{"by": by, "edited": true, "spec": spec}
}

func resourcesFrom2(r *records) {
	r.convert("sink", func(o object) {
		o.rename(names{"removing": "deleting"})
		o["edited"] = true
	})
	r.convert("export", func(o object) {
		makeResource(o, o.text("by"), object{"to": o["to"], "maxRequests": o["maxRequests"]})
	})
	r.convert("binding", func(o object) { makeResource(o, o.text("updatedBy"), bindingSpec(o)) })
	r.renameKind("binding", "identity-binding")
	r.convert("boundaccount", func(o object) { delete(o, "updatedBy") })

	r.move("authentication", "oidc", "oidc", "provider")
	for _, key := range r.names("authentication") {
		prefix, name, _ := strings.Cut(key, "/")
		r.move("authentication", key, names{"user": "account", "operator": "operator-name"}.of(prefix), name)
	}

	// These settings have records of their own, but count as declared only if their resources have one too.
	signal := r.get("signal", "region").child("sources")
	for kind, declared := range map[string]bool{
		"oidc-provider":  r.get("oidc", "provider") != nil,
		"default-access": r.get("defaultaccess", "region") != nil,
		"region-signal":  len(signal.list("locations")) > 0 || signal["arc"] != nil,
	} {
		if declared {
			r.add(kind, "default", newResource("", object{}))
		}
	}

	r.move("rebuild", "recompute", "recompute", "latest")
	r.move("rebuild", "drills", "rebuild-drills", "all")
	drills := r.get("rebuild-drills", "all")
	if interval := time.Duration(drills.number("interval")); drills.flag("off") {
		r.add("drill-schedule", "default", newResource("", object{"off": true}))
	} else if interval != 0 {
		r.add("drill-schedule", "default", newResource("", object{"interval": strconv.FormatFloat(interval.Seconds(), 'f', -1, 64) + "s"}))
	}
}

func bindingSpec(binding object) object {
	spec := object{}
	if account := binding.child("account"); account.text("awsRole") != "" {
		spec["awsRole"] = account["awsRole"]
	} else {
		spec["kubernetes"] = account
	}
	switch role := binding.text("role"); role {
	case "service", "caller":
		spec[role] = binding["identity"]
	default:
		spec["role"] = role
	}
	return spec
}

// sourcesFrom2 gives static and shared services the list of sources that format 3 has for both.
func sourcesFrom2(r *records) {
	r.convert("static", func(o object) {
		endpoints := o["endpoints"]
		clear(o)
		o["list"] = []any{object{"type": "static", "endpoints": endpoints}}
	})
	// Format 2 judged static endpoints only by the outcomes of requests, so probers may be unable to reach them.
	for _, service := range r.names("static") {
		r.add("contract", service, object{})
	}
	r.edit("contract", func(service string, o object) {
		if r.get("static", service) != nil {
			o["profile"] = object{"probe": false, "self": false, "outcomes": true}
		}
	})
	r.renameKind("static", "sources")

	r.edit("servicesources", func(service string, claim object) {
		sources := claim.texts("sources")
		if claim.flag("declared") {
			listOrchestrators(r, service, sources)
		} else if len(sources) > 0 {
			claim["source"] = sources[0]
		}
		delete(claim, "sources")
		delete(claim, "declared")
	})
	r.edit("owner", func(service string, o object) {
		if o.text("source") == "orchestrator" && r.get("sources", service) != nil {
			o["source"] = "sources"
		}
	})
	// An exposure keeps the name for the source that had it. Only a registered service can be without an owner.
	r.edit("exposure", func(service string, o object) {
		if o.flag("external") {
			o["source"] = cmp.Or(r.get("owner", service).text("source"), "lease")
		}
	})

	r.convert("instance", func(o object) { delete(o, "missing") })
	r.convert("transition", func(o object) { delete(o.child("row"), "missing") })
}

func listOrchestrators(r *records, service string, orchestrators []string) {
	var list []any
	for _, name := range orchestrators {
		sourceType := "kubernetes"
		if spec := r.get("source", name).child("spec"); spec != nil && spec["kubernetes"] == nil {
			sourceType = "aws"
		}
		list = append(list, object{"name": name, "type": sourceType, "orchestrator": name})
	}
	r.add("sources", service, object{"list": list})
}
