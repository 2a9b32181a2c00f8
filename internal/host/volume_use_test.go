package host

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestSizeCache_AnswersAtOnceForALargeDirectory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		c, measurements := newSizeCache(), int64(0)
		c.measure = func(context.Context, string) (int64, error) {
			time.Sleep(time.Minute)
			measurements++
			return measurements, nil
		}
		ask := func(after time.Duration) (int64, error) {
			time.Sleep(after)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			return c.size(ctx, dir)
		}
		if size, err := ask(0); err == nil {
			t.Errorf("the size is %d before any measurement has ended", size)
		}
		for i, step := range []struct {
			after time.Duration
			want  int64
		}{{time.Minute, 1}, {2 * time.Minute, 1}, {10 * time.Minute, 1}, {2 * time.Minute, 2}} {
			if size, err := ask(step.after); size != step.want || err != nil {
				t.Errorf("step %d: %d, %v; want %d", i, size, err, step.want)
			}
		}
	})
}
