-- publish :group :delay :delay :priority :payload
INSERT INTO `own ``jobs``` (`kind`, `try`, `due`, `level`, `body`) VALUES (?, 1, LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), ?, ?);

-- publish with an id :id :group :delay :delay :priority :payload
INSERT INTO `own ``jobs``` (`uuid`, `kind`, `try`, `due`, `level`, `body`) VALUES (?, ?, 1, LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), ?, ?);

-- due :group :levels :levels :group :levels :levels :group :levels :group :levels :group
SELECT MIN(settle_a), MIN(CASE WHEN settle_a > 0 THEN settle_a END) FROM (SELECT settle_a FROM (SELECT COALESCE(TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), t.`lock`), 0) AS settle_a, t.`try` IS NULL AS settle_row FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND (t.`due` IS NULL OR t.`due` <= NOW(6)) AND ((t.`level` IN ? OR t.`level` IS NULL) AND (t.`due` IS NULL OR t.`due` <= NOW(6)) OR t.`level` NOT IN ?) ORDER BY t.`level` DESC, t.`due`, t.`uuid` LIMIT 1000) AS l0 UNION ALL SELECT settle_a FROM (SELECT 0 AS settle_a, t.`try` IS NULL AS settle_row FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND (t.`due` IS NULL OR t.`due` <= NOW(6)) AND ((t.`level` IN ? OR t.`level` IS NULL) AND (t.`due` IS NULL OR t.`due` <= NOW(6)) OR t.`level` NOT IN ?) AND (t.`lock` IS NULL OR t.`lock` <= UTC_TIMESTAMP(6)) ORDER BY t.`level` DESC, t.`due`, t.`uuid` LIMIT 1) AS l1 UNION ALL SELECT settle_a FROM (SELECT (SELECT TIMESTAMPDIFF(MICROSECOND, NOW(6), t.`due`) FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND t.`level` = v.p AND t.`due` > NOW(6) ORDER BY t.`level` DESC, t.`due`, t.`uuid` LIMIT 1) AS settle_a FROM JSON_TABLE(JSON_ARRAY ?, '$[*]' COLUMNS (p BIGINT PATH '$')) AS v) AS l2 UNION ALL SELECT settle_a FROM (SELECT MIN(TIMESTAMPDIFF(MICROSECOND, NOW(6), t.`due`)) AS settle_a FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND t.`level` NOT IN ? AND t.`due` > NOW(6)) AS l3 UNION ALL SELECT settle_a FROM (SELECT (SELECT TIMESTAMPDIFF(MICROSECOND, NOW(6), t.`due`) FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND t.`level` IS NULL AND t.`due` > NOW(6) ORDER BY t.`due` LIMIT 1) AS settle_a) AS l4) AS a;

-- due soon :group :delay :levels :delay :levels :limit
SELECT GREATEST(GREATEST(0, COALESCE(TIMESTAMPDIFF(MICROSECOND, NOW(6), t.`due`), 0)), COALESCE(TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), t.`lock`), 0)) FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND (t.`due` IS NULL OR t.`due` <= NOW(6) + INTERVAL ? MICROSECOND) AND ((t.`level` IN ? OR t.`level` IS NULL) AND (t.`due` IS NULL OR t.`due` <= NOW(6) + INTERVAL ? MICROSECOND) OR t.`level` NOT IN ?) ORDER BY t.`level` DESC, t.`due`, t.`uuid` LIMIT ?;

-- due in which groups :groups :delay :delay :delay :delay :delay
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_group VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$')) AS s WHERE CASE WHEN (SELECT 1 FROM `own ``jobs``` AS t WHERE (t.`lock` IS NULL OR t.`lock` <= ((UTC_TIMESTAMP(6) + INTERVAL (? + 999999) MICROSECOND) - INTERVAL (MICROSECOND((UTC_TIMESTAMP(6) + INTERVAL (? + 999999) MICROSECOND)) % 1000000) MICROSECOND)) AND t.`kind` = CONVERT(s.settle_group USING utf8mb4) COLLATE utf8mb4_bin AND s.settle_n > 0 LIMIT 100, 1) IS NOT NULL THEN TRUE ELSE (SELECT 1 FROM `own ``jobs``` AS t WHERE (t.`lock` IS NULL OR t.`lock` <= ((UTC_TIMESTAMP(6) + INTERVAL (? + 999999) MICROSECOND) - INTERVAL (MICROSECOND((UTC_TIMESTAMP(6) + INTERVAL (? + 999999) MICROSECOND)) % 1000000) MICROSECOND)) AND t.`kind` = CONVERT(s.settle_group USING utf8mb4) COLLATE utf8mb4_bin AND s.settle_n > 0 AND (t.`due` IS NULL OR t.`due` <= NOW(6) + INTERVAL ? MICROSECOND) LIMIT 1) IS NOT NULL END;

-- claim :lease :lease :group :levels :levels :limit
SELECT t.`uuid`, t.`body`, CAST(LEAST(GREATEST(COALESCE(t.`try`, 1), 1), 254) + 1 AS SIGNED), CAST(((UTC_TIMESTAMP(6) + INTERVAL (? + 999999) MICROSECOND) - INTERVAL (MICROSECOND((UTC_TIMESTAMP(6) + INTERVAL (? + 999999) MICROSECOND)) % 1000000) MICROSECOND) AS CHAR), COALESCE(CAST(UNIX_TIMESTAMP(t.`due`) * 1000000 AS SIGNED), -9223372036854775808), CAST(t.`level` AS SIGNED) FROM `own ``jobs``` AS t WHERE t.`kind` = ? AND (t.`due` IS NULL OR t.`due` <= NOW(6)) AND ((t.`level` IN ? OR t.`level` IS NULL) AND (t.`due` IS NULL OR t.`due` <= NOW(6)) OR t.`level` NOT IN ?) AND (t.`lock` IS NULL OR t.`lock` <= UTC_TIMESTAMP(6)) ORDER BY t.`level` DESC, t.`due`, t.`uuid` LIMIT ? FOR UPDATE SKIP LOCKED;

-- mark :token :ids
UPDATE `own ``jobs``` SET `try` = LEAST(GREATEST(COALESCE(`try`, 1), 1), 254) + 1, `lock` = ? WHERE `uuid` IN ?;

-- renew :next_token :id :attempt :token
UPDATE `own ``jobs``` SET `lock` = ? WHERE `uuid` = ? AND (`try` = ? AND `lock` = ?) IS TRUE;

-- renew many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE SET `lock` = CAST(s.settle_next_token AS DATETIME(6));

-- holding :rows :rows
SELECT m.settle_n, f.settle_n IS NOT NULL FROM (SELECT s.settle_n - 1 AS settle_n FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE LIMIT 1000000) AS m LEFT JOIN (SELECT s.settle_n - 1 AS settle_n FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE LIMIT 1000000 FOR UPDATE /*!80000 OF t */ SKIP LOCKED) AS f ON f.settle_n = m.settle_n;

-- holding :rows :rows
SELECT m.settle_n, f.settle_n IS NOT NULL FROM (SELECT s.settle_n - 1 AS settle_n FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE LIMIT 1000000) AS m LEFT JOIN (SELECT s.settle_n - 1 AS settle_n FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE LIMIT 1000000 FOR UPDATE /*!80000 OF t */ SKIP LOCKED) AS f ON f.settle_n = m.settle_n;

-- ack :id :attempt :token
DELETE FROM `own ``jobs``` WHERE `uuid` = ? AND (`try` = ? AND `lock` = ?) IS TRUE;

-- ack many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
DELETE t FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE;

-- ack plainly :ids :attempt :token :limit
DELETE t FROM `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) WHERE `uuid` IN ? AND `uuid` = `uuid` AND (`try` = ? AND `lock` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- drop :id :attempt :token
DELETE FROM `own ``jobs``` WHERE `uuid` = ? AND (`try` = ? AND `lock` = ?) IS TRUE;

-- drop many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
DELETE t FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE;

-- drop plainly :ids :attempt :token :limit
DELETE t FROM `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) WHERE `uuid` IN ? AND `uuid` = `uuid` AND (`try` = ? AND `lock` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- retry :cause :id :attempt :token
UPDATE `own ``jobs``` SET `lock` = NULL, `why` = ? WHERE `uuid` = ? AND (`try` = ? AND `lock` = ?) IS TRUE;

-- retry many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE SET `lock` = NULL, `why` = s.settle_cause;

-- retry plainly :cause :ids :attempt :token :limit
UPDATE `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) SET `lock` = NULL, `why` = ? WHERE `uuid` IN ? AND `uuid` = `uuid` AND (`try` = ? AND `lock` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- retryafter :delay :delay :cause :id :attempt :token
UPDATE `own ``jobs``` SET `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `lock` = NULL, `why` = ? WHERE `uuid` = ? AND (`try` = ? AND `lock` = ?) IS TRUE;

-- retryafter many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE SET `due` = LEAST(((NOW(6) + INTERVAL (s.settle_delay + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (s.settle_delay + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `lock` = NULL, `why` = s.settle_cause;

-- retryafter plainly :delay :delay :cause :ids :attempt :token :limit
UPDATE `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) SET `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `lock` = NULL, `why` = ? WHERE `uuid` IN ? AND `uuid` = `uuid` AND (`try` = ? AND `lock` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- deadletter :dead :cause :id :attempt :token
UPDATE `own ``jobs``` SET `kind` = ?, `lock` = NULL, `due` = NOW(6), `why` = ? WHERE `uuid` = ? AND (`try` = ? AND `lock` = ?) IS TRUE;

-- deadletter many :rows :rows :dead
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE SET `kind` = ?, `lock` = NULL, `due` = NOW(6), `why` = s.settle_cause;

-- deadletter plainly :dead :cause :ids :attempt :token :limit
UPDATE `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) SET `kind` = ?, `lock` = NULL, `due` = NOW(6), `why` = ? WHERE `uuid` IN ? AND `uuid` = `uuid` AND (`try` = ? AND `lock` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- release :attempt :id :attempt :token
UPDATE `own ``jobs``` SET `try` = ? - 1, `lock` = NULL WHERE `uuid` = ? AND (`try` = ? AND `lock` = ?) IS TRUE;

-- release many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE SET `try` = s.settle_attempt - 1, `lock` = NULL;

-- release plainly :attempt :ids :attempt :token :limit
UPDATE `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) SET `try` = ? - 1, `lock` = NULL WHERE `uuid` IN ? AND `uuid` = `uuid` AND (`try` = ? AND `lock` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- free :id :attempt :token
UPDATE `own ``jobs``` SET `lock` = NULL WHERE `uuid` = ? AND (`try` = ? AND `lock` = ?) IS TRUE;

-- free many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE SET `lock` = NULL;

-- free plainly :ids :attempt :token :limit
UPDATE `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) SET `lock` = NULL WHERE `uuid` IN ? AND `uuid` = `uuid` AND (`try` = ? AND `lock` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- snooze :delay :delay :attempt :id :attempt :token
UPDATE `own ``jobs``` SET `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `try` = ? - 1, `lock` = NULL WHERE `uuid` = ? AND (`try` = ? AND `lock` = ?) IS TRUE;

-- snooze many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE SET `due` = LEAST(((NOW(6) + INTERVAL (s.settle_delay + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (s.settle_delay + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `try` = s.settle_attempt - 1, `lock` = NULL;

-- snooze plainly :delay :delay :attempt :ids :attempt :token :limit
UPDATE `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) SET `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `try` = ? - 1, `lock` = NULL WHERE `uuid` IN ? AND `uuid` = `uuid` AND (`try` = ? AND `lock` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- defer :delay :delay :attempt :id :attempt :token
UPDATE `own ``jobs``` SET `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `try` = ? - 1, `lock` = NULL WHERE `uuid` = ? AND (`try` = ? AND `lock` = ?) IS TRUE;

-- defer many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`uuid` = CONVERT(s.settle_id USING latin1) COLLATE latin1_swedish_ci AND (t.`try` = s.settle_attempt AND t.`lock` = CAST(s.settle_token AS DATETIME(6))) IS TRUE SET `due` = LEAST(((NOW(6) + INTERVAL (s.settle_delay + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (s.settle_delay + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `try` = s.settle_attempt - 1, `lock` = NULL;

-- defer plainly :delay :delay :attempt :ids :attempt :token :limit
UPDATE `own ``jobs``` AS t FORCE INDEX FOR JOIN (`PRIMARY`) SET `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `try` = ? - 1, `lock` = NULL WHERE `uuid` IN ? AND `uuid` = `uuid` AND (`try` = ? AND `lock` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- put off :delay :delay :attempt :id :attempt :token
UPDATE `own ``jobs``` SET `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `lock` = NULL, `try` = ? - 1 WHERE `uuid` = ? AND (`try` = ? AND `lock` = ?) IS TRUE;

-- put off :delay :delay :id :attempt :token
UPDATE `own ``jobs``` SET `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `lock` = NULL WHERE `uuid` = ? AND (`try` = ? AND `lock` = ?) IS TRUE;

-- set aside :delay :delay :id
UPDATE `own ``jobs``` SET `due` = LEAST(((NOW(6) + INTERVAL (? + 999) MICROSECOND) - INTERVAL (MICROSECOND((NOW(6) + INTERVAL (? + 999) MICROSECOND)) % 1000) MICROSECOND), CAST('2038-01-18 00:00:00' AS DATETIME(6))), `lock` = NULL WHERE `uuid` = ?;

-- committed :transaction
SELECT CASE WHEN EXISTS (SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = ?) THEN NULL ELSE 2 END;

