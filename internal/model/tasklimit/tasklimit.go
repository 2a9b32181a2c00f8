// Package tasklimit defines the size limits of queue requests, which the CLI, hosts and leader share.
package tasklimit

// Limits on one payload, and on the tasks of one request or response.
const (
	PayloadBytes = 256 << 10
	BatchTasks   = 1000
	BatchBytes   = 2 << 20
	ErrorBytes   = 1024 // longer error messages are truncated
)
