package app

import (
	"context"

	"github.com/settlemq/settle/internal/format/steplog"
)

// ReadableFormat implements [workflow.Host].
func (h workflowHost[Q]) ReadableFormat(context.Context) int { return steplog.Newest }
