package deadletter

import "context"

// ActionSendBack redrives a dead letter.
//
// Deprecated: Use [ActionRedrive], which is the same value.
const ActionSendBack = ActionRedrive

// SendBack redrives the dead letters that match f.
//
// Deprecated: Use [Redrive].
func SendBack(ctx context.Context, q Queue, f Filter, o Options) (Result, error) {
	return Redrive(ctx, q, f, o)
}

// SendBackEdited redrives one dead letter with a new body.
//
// Deprecated: Use [RedriveEdited].
func SendBackEdited(ctx context.Context, q Queue, id string, e Edit) error {
	return RedriveEdited(ctx, q, id, e)
}
