package preview

import (
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Kind holds the previews, by name.
var Kind = kind.New[Record]("preview")

// Defaults and limits.
const (
	DefaultTTL        = 7 * 24 * time.Hour
	MinTTL, MaxTTL    = time.Second, 90 * 24 * time.Hour
	MaxPerApplication = 100
)

// Reasons of errors.
const (
	// ReasonNameTaken means that a preview would get, and later delete, something that is not its own.
	ReasonNameTaken = "PreviewNameTaken"
	// ReasonNotIsolated means that a preview could affect the live application, or expose it.
	ReasonNotIsolated = "PreviewNotIsolated"
	// ReasonTemporary means that something would depend on a preview that it does not belong to.
	ReasonTemporary = "BelongsToPreview"
	// ReasonNotFound means that there is no such preview.
	ReasonNotFound = "PreviewNotFound"
	// ReasonDeleting means that a preview can no longer be changed.
	ReasonDeleting = "PreviewDeleting"
)

// Record is a stored preview.
type Record struct {
	Application string    `json:"application"` // the live one
	Label       string    `json:"label"`
	By          string    `json:"by,omitempty"`
	Applied     time.Time `json:"applied"`
	Expires     time.Time `json:"expires"`
	// Deleting is set before anything is deleted, and ends all changes to the preview.
	Deleting bool `json:"deleting,omitempty"`

	// These sorted lists only grow. A name is added only while nothing has it, and nothing else can then take it.
	Workloads []string `json:"workloads,omitempty"`
	Volumes   []string `json:"volumes,omitempty"`
	Secrets   []string `json:"secrets,omitempty"`
	Hosts     []string `json:"hosts,omitempty"` // see [Host]

	// SharedSecrets lists the secrets of others that its workloads may use.
	SharedSecrets []string `json:"sharedSecrets,omitempty"`
}

// Name returns the name of the preview, and of its application.
func (r Record) Name() string { return Name(r.Application, r.Label) }

// LiveName returns the name that one of the preview's workloads, volumes or secrets has in the live application.
func (r Record) LiveName(name string) string {
	return r.Application + strings.TrimPrefix(name, r.Name())
}

// CheckNotDeleting returns an error if the preview can no longer be changed.
func (r Record) CheckNotDeleting() error {
	if !r.Deleting {
		return nil
	}
	return errcode.New(errcode.Conflict, "apply it again once `fairlead get previews` no longer lists it",
		"preview %s is being deleted", r.Name()).WithReason(ReasonDeleting)
}

// Workload is what the rules of previews need to know of a service, pool or job.
type Workload struct {
	Name      string
	Template  workload.Template
	HostNames []string
	Scheduled bool
}

// Check returns an error unless w may be deployed beside all these previews. It keeps them from the live data, and
// everything else from what will be deleted with them.
func Check(all []Record, w Workload) error {
	var own *Record
	for _, r := range all {
		if slices.Contains(r.Workloads, w.Name) {
			own = &r
		} else if used := r.usedBy(w.Template); used != "" {
			return errcode.New(errcode.Conflict, "choose another name, or first run: fairlead delete preview/"+r.Name(),
				"%s cannot have the %s, which is deleted with preview %s", w.Name, used, r.Name()).WithReason(ReasonTemporary)
		}
	}
	switch {
	case own != nil:
		return own.checkMember(w)
	case w.Template.Preview:
		return errcode.New(errcode.Invalid, "use `fairlead apply --preview`", "%s is not part of a preview", w.Name).WithReason(ReasonNotIsolated)
	}
	return nil
}

// usedBy names something of the preview's that t has, or returns "".
func (r Record) usedBy(t workload.Template) string {
	if t.Application == r.Name() {
		return "application " + t.Application
	}
	for _, a := range t.Attachments() {
		if r.owns(a) {
			return a.Kind + " " + a.Name
		}
	}
	return ""
}

func (r Record) owns(a workload.Attachment) bool {
	switch a.Kind {
	case workload.AttachedVolume:
		return slices.Contains(r.Volumes, a.Name)
	case workload.AttachedSecret, workload.AttachedPullSecret:
		return slices.Contains(r.Secrets, a.Name)
	}
	return false
}

// mayUse reports whether the preview's workloads may have a. Only hosts read a registry's credentials.
func (r Record) mayUse(a workload.Attachment) bool {
	isShared := a.Kind == workload.AttachedSecret && slices.Contains(r.SharedSecrets, a.Name)
	return r.owns(a) || isShared || a.Kind == workload.AttachedPullSecret
}

func (r Record) checkMember(w Workload) error {
	refuse := func(hint, what string) error {
		return errcode.New(errcode.Invalid, hint, "%s belongs to preview %s, so it cannot %s", w.Name, r.Name(), what).WithReason(ReasonNotIsolated)
	}
	switch t := w.Template; {
	case t.Application != r.Name() || !t.Preview:
		return errcode.New(errcode.Conflict, "add --preview, choose another name, or first run: fairlead delete preview/"+r.Name(),
			"the name %s belongs to preview %s", w.Name, r.Name()).WithReason(ReasonTemporary)
	case w.Scheduled:
		return refuse("start it with `fairlead job run`", "have a schedule")
	case len(t.HostAccess) > 0:
		return refuse("remove hostAccess in a second Compose file", "have host access")
	case t.KubernetesRuntime() != "":
		return refuse("add --runtime hosts", "run on a Kubernetes runtime")
	}
	for _, a := range w.Template.Attachments() {
		if !r.mayUse(a) {
			return refuse("a preview has only its own data, and the secrets in x-fairlead.previews.secrets", "use the "+a.Kind+" "+a.Name)
		}
	}
	for _, name := range w.HostNames {
		if !slices.Contains(r.Hosts, Host(name)) {
			return refuse("its host names are derived from those in its file", "have the host name "+name)
		}
	}
	return r.CheckNotDeleting()
}
