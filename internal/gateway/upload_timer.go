package gateway

import "time"

// minUploadRate is the lowest average rate of an upload, in bytes per second.
const minUploadRate = 500

// uploadTimer computes read timeouts for a request body. It limits each pause to timeout and, after a
// grace period of the same length, enforces minUploadRate. Only time spent waiting for the client
// counts.
type uploadTimer struct {
	timeout  time.Duration
	received int64 // bytes
	waited   time.Duration
}

func (t *uploadTimer) nextReadTimeout() time.Duration {
	return min(t.timeout, t.timeout+timeAtMinUploadRate(t.received)-t.waited)
}

// record accounts for a read that returned n bytes after waiting for d.
func (t *uploadTimer) record(n int, d time.Duration) {
	t.received += int64(n)
	t.waited += d
}

// timeAtMinUploadRate returns the time that n bytes take at minUploadRate, up to an hour.
func timeAtMinUploadRate(n int64) time.Duration {
	const maxBytes = int64(time.Hour / time.Second * minUploadRate)
	return time.Duration(min(n, maxBytes)) * (time.Second / minUploadRate)
}
