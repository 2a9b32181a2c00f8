package migrate

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// recordsFrom2 converts a store from format 2 to format 3.
func recordsFrom2(r *records) error {
	workloadsFrom2(r)
	sourcesFrom2(r)
	resourcesFrom2(r)
	return credentialsFrom2(r)
}

func workloadsFrom2(r *records) {
	numbers := userNumbers{r: r, byWorkload: map[string]object{}}
	r.edit("desired", func(name string, o object) {
		o["userNumber"] = numbers.of(name, o.text("by"))
		templateFrom2(r, o.child("template"))
		if o.child("template").flag("mtls") {
			r.warn("hosts now terminate mutual TLS for %s; deploy a program that serves plaintext on $PORT", name)
		}
		for _, attachment := range o.children("attachments") {
			if part := attachment.text("part"); attachment.text("kind") == "volume" {
				attachment["part"] = fmt.Sprintf("%s shared=%t", part, strings.HasSuffix(part, "readOnly=false"))
			}
		}
	})
	r.convert("revision", func(o object) {
		o["userNumber"] = numbers.of(o.text("service"), "")
		if templateFrom2(r, o.child("template")) {
			o["digest"] = templateDigest(o.child("template"), r.incarnation)
		}
	})
	r.convert("catalog", func(o object) {
		active := []string{"Progressing", "Watching", "Confirming", "RollingBack"}
		if rollout := o.child("rollout"); slices.Contains(active, rollout.text("phase")) {
			o["verified"] = rollout.text("baseline")
		}
	})

	r.edit("job", func(name string, o object) {
		templateFrom2(r, o.child("spec").child("template"))
		o["userNumber"] = numbers.of(name, o.text("by"))
	})
	r.convert("job-run", func(o object) {
		templateFrom2(r, o.child("spec").child("template"))
		o["userNumber"] = numbers.of(o.text("job"), "")
	})
	r.convert("job-status", func(o object) {
		if cursor := o.text("cursor"); cursor != "" {
			o["handled"] = []any{object{"from": cursor, "to": cursor}}
		}
		delete(o, "cursor")
	})
}

// templateFrom2 moves a container's volumes to the template, and reports whether there were any.
func templateFrom2(r *records, t object) bool {
	container := t.child("container")
	mounts := container.children("volumes")
	if len(mounts) == 0 {
		return false
	}
	t["volumes"] = container["volumes"]
	delete(container, "volumes")
	for _, mount := range mounts {
		if !mount.flag("readOnly") {
			mount.set("shared", true) // format 2 allowed any number of writers
		}
		// Without this record, a host that lacks the volume would create an empty one.
		r.add("volume", mount.text("name"), object{"declared": true})
	}
	return true
}

// userNumbers gives each workload the number that selects its user IDs on all hosts.
type userNumbers struct {
	r          *records
	byWorkload map[string]object
}

const allUserNumbers, preferredUserNumbers = 9216, 4096

// of returns a workload's number, and allocates it at the first call.
func (u userNumbers) of(workload, creator string) object {
	if number, ok := u.byWorkload[workload]; ok {
		return number
	}
	// Each restore of one backup gives the same numbers.
	cluster := u.r.incarnation
	u.r.add("user-number", "cluster", object{"workload": "", "creator": "", "id": cluster})
	hash := sha256.Sum256([]byte(cluster + "/" + workload + "/" + creator))
	first, holder := binary.BigEndian.Uint32(hash[:])%preferredUserNumbers, hex.EncodeToString(hash[16:])
	for i := range uint32(allUserNumbers) {
		index := (first + i) % allUserNumbers
		if name := strconv.Itoa(int(index)); u.r.byKind["user-number"][name] == nil {
			u.r.add("user-number", name, object{"workload": workload, "creator": creator, "id": holder})
			u.byWorkload[workload] = object{"index": index, "holder": holder}
			return u.byWorkload[workload]
		}
	}
	u.r.warn("%s has no user IDs, because there are more than %d workloads; hosts that isolate cannot run it", workload, allUserNumbers)
	return nil
}
