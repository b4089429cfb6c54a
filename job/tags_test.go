package job_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
)

func TestDefine_RejectsATypeWithABrokenTag(t *testing.T) {
	type report struct {
		Day time.Time `json:"day,format:DateOnly"`
	}
	for name, define := range map[string]func(){
		"Define": func() { job.Define[report]("tags.report") },
		"JSON": func() {
			settle.JSON(func(context.Context, []report, *settle.Delivery) settle.Outcome { return settle.Ack() })
		},
	} {
		t.Run(name, func(t *testing.T) {
			defer func() {
				err, _ := recover().(error)
				assert.ErrorContains(t, err, "report.Day has the tag option format")
			}()
			define()
		})
	}
}
