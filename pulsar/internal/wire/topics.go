package wire

// requestID serves every request, because a Conn has one outstanding at a time.
const requestID = 1

// Owner is the result of a topic lookup.
type Owner struct {
	URL, TLSURL   string
	Redirect      bool // the broker at the URL must be asked in turn
	Authoritative bool // to be passed to that lookup
	Proxied       bool // connect through the service URL, not directly
}

// Lookup asks which broker serves a topic. The listener may be empty.
//
// It is needed to reach the broker for [Conn.Subscribe] and for the topic's size limit, and can be
// deleted with those.
func (c *Conn) Lookup(topic, listener string, authoritative bool) (Owner, error) {
	const (
		topicField, requestField, authoritativeField, listenerField = 1, 2, 3, 7

		urlField, tlsURLField, resultField, finalField = 1, 2, 3, 5
		codeField, messageField, proxiedField          = 6, 7, 8
		resultConnect, resultFailed                    = 1, 2
	)
	request := message(nil).text(topicField, topic).varint(requestField, requestID)
	if authoritative {
		request = request.varint(authoritativeField, 1)
	}
	if listener != "" {
		request = request.text(listenerField, listener)
	}
	response, _, err := c.roundTrip(commandLookup, request, commandLookupResponse)
	if err != nil {
		return Owner{}, err
	}
	if response.Varint(resultField) == resultFailed {
		return Owner{}, serverError(response, codeField, messageField)
	}
	return Owner{
		URL:           response.text(urlField),
		TLSURL:        response.text(tlsURLField),
		Redirect:      response.Varint(resultField) != resultConnect,
		Authoritative: response.Varint(finalField) != 0,
		Proxied:       response.Varint(proxiedField) != 0,
	}, nil
}

// Partitions returns the partition count of a topic, or 0 if it is not partitioned. It creates a
// missing topic unless Server.SafePartitions is set.
//
// Client gap: TopicPartitions cannot tell a missing topic from a non-partitioned one, and takes no
// context. Delete this when it can turn off automatic topic creation.
func (c *Conn) Partitions(topic string) (int, error) {
	const (
		topicField, requestField, createField = 1, 2, 6

		countField, resultField, codeField, messageField = 1, 3, 4, 5
		resultFailed                                     = 1
	)
	request := message(nil).text(topicField, topic).varint(requestField, requestID).varint(createField, 0)
	response, _, err := c.roundTrip(commandPartitions, request, commandPartitionsResponse)
	if err == nil && response.Varint(resultField) == resultFailed {
		return 0, serverError(response, codeField, messageField)
	}
	return int(response.Varint(countField)), err
}

// Topics lists the persistent topics of a namespace, with each partition as a topic.
//
// Client gap: the library lists topics only inside its pattern consumer. Delete this when it exports
// the request.
func (c *Conn) Topics(namespace string) ([]string, error) {
	const requestField, namespaceField, topicsField = 1, 2, 2
	request := message(nil).varint(requestField, requestID).text(namespaceField, namespace)
	response, _, err := c.roundTrip(commandTopics, request, commandTopicsResponse)
	var topics []string
	for _, name := range response.repeated(topicsField) {
		topics = append(topics, string(name))
	}
	return topics, err
}

// Schema is one version of a topic's schema.
type Schema struct {
	Name       string
	Definition string
	Type       int
	Properties map[string]string
}

// Schema returns the given version of a topic's schema, or the latest if version is empty. It returns
// nil if there is none.
//
// Client gap: the library fetches schemas only to decode values, and does not return them. Delete
// this when it exports a schema lookup by version.
func (c *Conn) Schema(topic string, version []byte) (*Schema, error) {
	const (
		requestField, topicField, wantedField = 1, 2, 3

		codeField, messageField, schemaField                 = 2, 3, 4
		nameField, definitionField, typeField, propertyField = 1, 3, 4, 5
		keyField, valueField                                 = 1, 2
	)
	request := message(nil).varint(requestField, requestID).text(topicField, topic)
	if len(version) > 0 {
		request = request.bytes(wantedField, version)
	}
	response, _, err := c.roundTrip(commandSchema, request, commandSchemaResponse)
	if err != nil {
		return nil, err
	}
	if response.Varint(codeField) != 0 || response.Has(messageField) {
		if failure := serverError(response, codeField, messageField); failure.Code != TopicNotFound {
			return nil, failure
		}
		return nil, nil // the broker also says TopicNotFound for a topic without a schema
	}
	schema, err := Decode(response.Bytes(schemaField))
	if err != nil {
		return nil, err
	}
	s := &Schema{
		Name:       schema.text(nameField),
		Definition: schema.text(definitionField),
		Type:       int(schema.Varint(typeField)),
	}
	for _, data := range schema.repeated(propertyField) {
		property, err := Decode(data)
		if err != nil {
			return nil, err
		}
		if s.Properties == nil {
			s.Properties = make(map[string]string)
		}
		s.Properties[property.text(keyField)] = property.text(valueField)
	}
	return s, nil
}

// GetOrCreateSchema returns the version of a schema on a topic, and registers the schema if the topic
// has no equivalent. It returns nil for the bytes schema, which has no versions. The topic must exist,
// and c must be connected to its broker.
//
// Client gap: the library does not report the schema version of a producer. Delete this when it does.
func (c *Conn) GetOrCreateSchema(topic string, s *Schema) ([]byte, error) {
	const (
		requestField, topicField, schemaField                = 1, 2, 3
		nameField, definitionField, typeField, propertyField = 1, 3, 4, 5
		keyField, valueField                                 = 1, 2

		codeField, messageField, versionField = 2, 3, 4
	)
	schema := message(nil).text(nameField, s.Name).text(definitionField, s.Definition).varint(typeField, uint64(s.Type))
	for key, value := range s.Properties {
		schema = schema.bytes(propertyField, message(nil).text(keyField, key).text(valueField, value))
	}
	request := message(nil).varint(requestField, requestID).text(topicField, topic).bytes(schemaField, schema)
	response, _, err := c.roundTrip(commandGetOrCreateSchema, request, commandGetOrCreateSchemaResponse)
	if err != nil {
		return nil, err
	}
	if response.Varint(codeField) != 0 || response.Has(messageField) {
		return nil, serverError(response, codeField, messageField)
	}
	if version := response.Bytes(versionField); len(version) > 0 {
		return version, nil
	}
	return nil, nil
}
