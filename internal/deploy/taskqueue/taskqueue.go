// Package taskqueue keeps durable task queues in the store. A task is executed at least once and has
// one accepted result. See ADR 0048.
//
// The rules are in state, which has no clock or I/O. Each queue has one committer, which applies
// concurrent operations to the state, stores their changes in one fenced commit, and then replies.
package taskqueue

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/tasklimit"
)

// Reasons of the errors that a Manager returns.
const (
	ReasonQueueNotFound   = "QueueNotFound"
	ReasonQueueFull       = "QueueFull"
	ReasonQueueCorrupt    = "QueueCorrupt"
	ReasonInvalidPayload  = "InvalidPayload"
	ReasonKeyReused       = "IdempotencyKeyReused"
	ReasonGrantRevoked    = "GrantRevoked"
	ReasonLeaseExpired    = "LeaseExpired"
	ReasonForeignLease    = "ForeignLease" // the lease belongs to another queue or worker
	ReasonTaskNotFailed   = "TaskNotFailed"
	ReasonQueueNotEmpty   = "QueueNotEmpty"
	ReasonPublisherDenied = "PublisherDenied"
)

// Limits and defaults.
const (
	// RetryElsewhereFor is how long a due retry waits for a worker on another host.
	RetryElsewhereFor = 30 * time.Second

	DefaultMaxAttempts   = 5
	DefaultLeaseDuration = time.Minute
	DefaultMaxTasks      = 100_000
	DefaultMaxBytes      = 64 << 20

	// An idempotency key is remembered for keyRetention, unless maxKeys newer ones displace it.
	keyRetention = 24 * time.Hour
	maxKeys      = 10_000
	maxKeyBytes  = 160

	firstBackoff = time.Second
	maxBackoff   = 5 * time.Minute
)

// Ref names a queue. If ID is set, the queue must exist and have that ID, or the error is Forbidden
// with ReasonGrantRevoked. An ID is unique to one creation of the queue.
type Ref struct{ Name, ID string }

// Spec holds a queue's settings. A zero limit means the default.
type Spec struct {
	Name string `json:"name"`
	// Job is the owning job, or empty for a user's queue. Only a job queue's name contains a slash.
	Job           string        `json:"job,omitempty"`
	MaxAttempts   int           `json:"maxAttempts"`
	LeaseDuration time.Duration `json:"leaseDuration"`
	// MaxTasks and MaxBytes limit the unfinished and failed tasks, and their payloads.
	MaxTasks int   `json:"maxTasks"`
	MaxBytes int64 `json:"maxBytes"`
	// Publishers lists the workloads that may publish. If it is empty, all may.
	Publishers []string `json:"publishers,omitempty"`
}

// normalized returns s with defaults applied, or an error if it is invalid.
func (s Spec) normalized() (Spec, error) {
	s.MaxAttempts = cmp.Or(s.MaxAttempts, DefaultMaxAttempts)
	s.LeaseDuration = cmp.Or(s.LeaseDuration, DefaultLeaseDuration)
	s.MaxTasks = cmp.Or(s.MaxTasks, DefaultMaxTasks)
	s.MaxBytes = cmp.Or(s.MaxBytes, DefaultMaxBytes)
	switch {
	case s.Job == "" && !naming.IsDNSLabel(s.Name):
		return s, errcode.New(errcode.Invalid, "use at most 63 lowercase letters, digits and dashes", "invalid queue name %q", s.Name)
	case s.Job != "" && !strings.Contains(s.Name, "/"):
		return s, errcode.New(errcode.Invalid, "", "the name of job queue %q must contain a slash", s.Name)
	case s.MaxAttempts < 1 || s.MaxAttempts > 1000:
		return s, errcode.New(errcode.Invalid, "", "the maximum number of attempts must be between 1 and 1000, got %d", s.MaxAttempts)
	case s.MaxTasks < 1 || s.MaxTasks > 1_000_000:
		return s, errcode.New(errcode.Invalid, "", "the maximum number of tasks must be between 1 and 1000000, got %d", s.MaxTasks)
	case s.MaxBytes < 1 || s.MaxBytes > 1<<30:
		return s, errcode.New(errcode.Invalid, "", "the maximum size must be between 1 byte and 1 GiB, got %d bytes", s.MaxBytes)
	}
	for _, name := range s.Publishers {
		if err := naming.CheckServiceName(name); err != nil {
			return s, errcode.New(errcode.Invalid, "name a service, pool or job", "invalid publisher: %w", err)
		}
	}
	return s, checkLeaseDuration(s.LeaseDuration)
}

func checkLeaseDuration(d time.Duration) error {
	if d != 0 && (d < time.Second || d > tasklimit.MaxLeaseDuration) {
		return errcode.New(errcode.Invalid, "", "a lease must last between 1s and 12h, got %s", d)
	}
	return nil
}

// publisherDeniedError does not tell a workload whether the queue exists.
func publisherDeniedError(workload, queue string) error {
	return reject(errcode.Forbidden, ReasonPublisherDenied,
		"create it with `fairlead set queue/"+queue+"`, or add the workload with `fairlead set queue/"+queue+" publishers+=NAME`",
		"queue %s does not exist, or %s may not publish to it", queue, workload)
}

// newToken returns 60 random bits as text.
func newToken() string { return strings.ToLower(rand.Text()[:12]) }

func reject(code errcode.Code, reason, hint, format string, args ...any) error {
	return errcode.New(code, hint, format, args...).WithReason(reason)
}

// Counts holds the number of tasks in each state. Retrying tasks failed an attempt and wait for the
// next, whether or not it is due.
type Counts struct{ Ready, Leased, Retrying, Completed, Failed int }

// Info describes a queue.
type Info struct {
	Ref
	Spec Spec
	Counts
	CreatedAt time.Time
	Published int64     // tasks ever published, which is also the next task's ID
	Suspended int       // failed tasks that a restore has suspended; see [Suspender]
	Backlog   int       // ready tasks, due retries and leased tasks
	Bytes     int64     // of the payloads of unfinished and failed tasks
	Oldest    time.Time // when the oldest task that has not completed or failed was published
	// Err is set by List if the queue is corrupt or not loaded. The counts are then unknown.
	Err error
}

// Range is a run's tasks, stored as one record however large Count is. It is exempt from MaxTasks.
type Range struct {
	Run         string // the run's UID
	Count       int
	MaxAttempts int
}

// Progress is the state of a run's tasks.
type Progress struct {
	Found bool
	Counts
	Tasks []Task
}

// TaskState is the state of a task that has not completed.
type TaskState string

// Task states.
const (
	TaskReady    TaskState = "ready"
	TaskLeased   TaskState = "leased"
	TaskRetrying TaskState = "retrying"
	TaskFailed   TaskState = "failed" // out of attempts
)

// Task is a task that has not completed.
type Task struct {
	ID       int64  // sequence number in the queue, from zero
	Run      string // for a task of a Range
	Index    int    // within the Range
	Attempts int    // attempts started and not refunded; 1 during the first
	State    TaskState
	// Lease is the URL-safe token of the current lease. It is never reused, even after a refund.
	Lease       string
	Holder      string    // of the current or last lease
	Host        string    // of Holder
	ExpiresAt   time.Time // of the current lease, unless it is pinned
	LastError   string
	RetryAt     time.Time
	PublishedAt time.Time
	Data        json.RawMessage // must not be modified
}

// LeaseRequest asks for tasks.
type LeaseRequest struct {
	Holder   string
	Max      int           // zero means one
	Duration time.Duration // zero means the queue's default
	Wait     time.Duration // how long to wait for the first task
	// Pinned is for job workers. Max is 1 and the lease never expires. If Holder already has a lease,
	// the same task and token are returned, so a lost reply costs no attempt.
	Pinned bool
	// Allowed, if set, is called immediately before tasks are taken. While it returns false, the
	// request waits as if the queue were empty. It must not block or call the Manager's other methods.
	Allowed func() bool
	// Host is where Holder runs. For [RetryElsewhereFor], a task whose last attempt failed on that host is
	// left to other workers, if HasOtherHosts is set and returns true. It has the constraints of Allowed.
	Host          string
	HasOtherHosts func() bool
}

// Action is what a worker does with a lease.
type Action int

// Actions on a lease.
const (
	Complete Action = iota + 1
	Fail
	Extend
)

// Settlement completes, fails or extends one lease.
type Settlement struct {
	Action   Action
	Lease    string
	Message  string        // for Fail
	Duration time.Duration // for Extend, from now; zero means the lease's original duration
}

// Batch is a set of tasks that are published atomically.
type Batch struct {
	Payloads []json.RawMessage
	// Key, if set, makes a repetition of the batch return the first Receipt and publish nothing.
	Key string
	// Publisher is the publishing workload, or empty for an operator.
	Publisher string
}

// Receipt identifies published tasks, whose IDs are consecutive.
type Receipt struct {
	First     int64
	Count     int
	Duplicate bool
}
