package service

import "fmt"

// Attachment is an object outside a workload to which a template gives its instances access.
type Attachment struct {
	Kind string `json:"kind"`
	Name string `json:"name"`
	// Part describes the selected keys, version or path.
	Part string `json:"part,omitempty"`
}

// Kinds of attachments.
const (
	AttachedSecret     = "secret"
	AttachedPullSecret = "pull secret"
	AttachedVolume     = "volume"
	AttachedQueue      = "queue"
)

// Attachments lists the secrets, volumes and queue that t uses.
func (t Template) Attachments() []Attachment {
	var all []Attachment
	for _, s := range t.Secrets {
		all = append(all, Attachment{AttachedSecret, s.Name, fmt.Sprintf("key=%q allKeys=%t version=%d", s.Key, s.AllKeys, s.Version)})
	}
	if name := t.Container.PullSecret; name != "" {
		all = append(all, Attachment{Kind: AttachedPullSecret, Name: name})
	}
	for _, v := range t.Container.Volumes {
		all = append(all, Attachment{AttachedVolume, v.Name, fmt.Sprintf("subPath=%q readOnly=%t shared=%t", v.SubPath, v.ReadOnly, v.Shared)})
	}
	if t.Queue != "" {
		all = append(all, Attachment{Kind: AttachedQueue, Name: t.Queue})
	}
	return all
}
