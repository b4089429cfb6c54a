package job_test

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/job"
)

type (
	private  struct{ To string }
	hidden   struct{ to string }
	promoted struct{ *private }
	buried   struct{ hidden }
	custom   struct{ to string }
	omitted  struct {
		To string `json:"-"`
	}
	cyclic struct {
		*cyclic
		to string
	}
)

func (c *custom) MarshalJSON() ([]byte, error) { return []byte(`"` + c.to + `"`), nil }

func TestDefine_WarnsAboutArgumentsThatEncodeEmpty(t *testing.T) {
	defer slog.SetDefault(slog.Default())
	var log strings.Builder
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
	warnings := func(...any) int {
		defer log.Reset()
		return strings.Count(log.String(), "job arguments have no exported fields")
	}
	assert.Equal(t, 1, warnings(job.Define[hidden]("t"), hidden{to: ""}))
	assert.Equal(t, 1, warnings(job.Define[*hidden]("t")))
	assert.Equal(t, 1, warnings(job.Define[[]hidden]("t")))
	assert.Equal(t, 1, warnings(job.Define[buried]("t"), buried{hidden: hidden{}}))
	assert.Equal(t, 1, warnings(job.Define[cyclic]("t"), cyclic{cyclic: nil, to: ""}))
	assert.Zero(t, warnings(job.Define[struct{}]("t"), job.Define[promoted]("t"), promoted{private: nil}, job.Define[*custom]("t"),
		job.Define[omitted]("t"), job.Define[time.Time]("t"), job.Define[any]("t"), job.Define[string]("t")))
}
